//! Runs the same commands with metastorectl and etcdctl on two identical etcds, and compares output
//! and exit code.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::{metastorectl, tool};
use metastore_tests::{Binary, Member, eventually, scaled_timeout};
use prost::Message;

use crate::support::{RunningCommand, wait_for_value};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Plausible remaining TTLs of a 1000-second lease. They are masked in the output.
const REMAINING_TTL: std::ops::Range<u64> = 700..1000;

/// Command lines and their stdin. `{lease}` is the last granted lease, `{member}` the member ID,
/// `{dir}` an empty directory, `{space}` a space within an argument, and `{ff}` a byte that is
/// invalid in UTF-8.
const COMMANDS: &[(&str, &str)] = &[
    ("version", ""),
    ("put greeting hello", ""),
    ("put greeting bye --prev-kv", ""),
    ("put greeting --prev-kv -w json", "from the input"),
    ("put greeting -w fields next", ""),
    ("put --ignore-value greeting x", ""),
    ("put --ignore-value greeting", ""),
    ("put --ignore-value missing", ""),
    ("put", ""),
    ("put greeting --lease=zz x", ""),
    ("put greeting --lease=123 x", ""),
    ("put quoted a\"<b>&\\n{space}é", ""),
    ("put bytes{ff} v{ff}\u{a0}", ""),
    ("get bytes{ff} -w fields", ""),
    ("get --prefix bytes{ff} -w json", ""),
    ("del --prefix bytes{ff}", ""),
    ("role add r{ff}", ""),
    ("member remove 1{ff}", ""),
    ("get greeting --limit=1{ff}", ""),
    ("put p/1 1", ""),
    ("put p/2 2", ""),
    ("put p/3 3", ""),
    ("get greeting", ""),
    ("get greeting --print-value-only", ""),
    ("get greeting --hex", ""),
    ("get quoted -w json", ""),
    ("get quoted -w fields", ""),
    ("get quoted -w fields --hex", ""),
    ("get greeting -w protobuf", ""),
    ("get greeting -w table", ""),
    ("get greeting -w nonsense", ""),
    ("get p/ --prefix", ""),
    ("get p/ --prefix --keys-only", ""),
    ("get p/ --prefix --limit 2 -w json", ""),
    ("get p/ --prefix --limit=2 -wjson", ""),
    ("get p/ --prefix --limit=0x2", ""),
    ("get p/ --prefix --limit=0b1_0", ""),
    ("get p/ --prefix --limit=1_", ""),
    ("get p/1 --cert=/none", ""),
    ("get p/ --prefix --count-only", ""),
    ("get p/ --prefix --count-only -w fields", ""),
    ("get p/ --prefix --order=DESCEND", ""),
    ("get p/ --prefix --sort-by=VALUE --order=DESCEND", ""),
    ("get p/ --prefix --sort-by=nonsense", ""),
    ("get p/ --prefix --order=nonsense", ""),
    ("get p/2 --from-key", ""),
    ("get p/1 p/3", ""),
    ("get p/1 p/3 --prefix", ""),
    ("get --prefix {empty}", ""),
    ("get p/1 --from-key --prefix", ""),
    ("get p/1 --keys-only --count-only", ""),
    ("get p/1 --consistency=s", ""),
    ("get p/1 --consistency=x", ""),
    ("get p/1 --rev=3", ""),
    ("get p/1 --rev=1000", ""),
    ("get p/ --prefix --min-mod-rev=7", ""),
    ("get p/ --prefix --min-mod-rev=9 --max-mod-rev=8", ""),
    ("get p/ --prefix --stream", ""),
    ("get p/ --prefix --stream -w json", ""),
    ("get", ""),
    ("get p/1 --nonsense", ""),
    (
        "txn",
        "mod(\"p/1\") > \"0\"\n\nput p/1 \"over wrote\"\nget p/1\n\nput p/1 no\n\n",
    ),
    (
        "txn -w json",
        "ver(\"p/2\") = \"9\"\nval(\"p/2\") != \"2\"\n\nput p/2 no\n\ndel p/2 --prev-kv\nget p/ --prefix\n\n",
    ),
    ("txn -w fields", "\nput p/4 4\nget p/4\ndel p/4\n\n\n"),
    ("txn -i", "create(\"none\") = \"0\"\n\nput p/5 5\n\n\n"),
    (
        "txn",
        "ver(`p/4`) = `0`\n\nput p/4 {ff}\nget p/4\ndel p/4\n\n\n",
    ),
    ("txn", "nonsense\n\n\n\n"),
    ("txn", "mod(\"a\") > \"x\"\n\n\n\n"),
    ("txn", "\nnonsense a\n\n\n"),
    ("txn", "mod(\"p/1\") > \"0\"\n"),
    ("txn extra", ""),
    ("del p/5", ""),
    ("del p/5 -w json", ""),
    ("del p/1 --prev-kv", ""),
    ("del p/1 p/3 --range --prev-kv -w fields", ""),
    ("del --prefix p/ -w json --prev-kv", ""),
    ("del a b c", ""),
    ("del", ""),
    ("compaction 5", ""),
    ("compaction 5", ""),
    ("compaction 6 --physical", ""),
    ("compaction x", ""),
    ("compaction", ""),
    ("lease grant 1000", ""),
    ("lease grant x", ""),
    ("lease grant", ""),
    ("put leased 1 --lease={lease}", ""),
    ("get leased -w fields", ""),
    ("get leased -w json", ""),
    ("lease timetolive {lease} --keys", ""),
    ("lease timetolive {lease} -w fields --keys", ""),
    ("lease timetolive {lease} -w json --keys", ""),
    ("lease timetolive {lease} -w json", ""),
    ("lease timetolive 123", ""),
    ("lease timetolive zz", ""),
    ("lease list", ""),
    ("lease list -w json", ""),
    ("lease list -w fields", ""),
    ("lease list -w fields --hex", ""),
    ("lease list -w table", ""),
    ("lease list -w protobuf", ""),
    ("lease keep-alive {lease} --once", ""),
    ("lease keep-alive {lease} --once -w json", ""),
    ("lease keep-alive {lease} --once -w fields", ""),
    ("lease keep-alive 123 --once", ""),
    ("lease keep-alive 123", ""),
    ("lease revoke {lease}", ""),
    ("lease revoke {lease}", ""),
    ("lease revoke", ""),
    ("lease grant 60 -w json", ""),
    ("lease grant 60 -w fields", ""),
    ("member list", ""),
    ("member list -w json", ""),
    ("member list -w json --hex", ""),
    ("member list -w fields", ""),
    ("member list -w fields --hex", ""),
    ("member list -w table", ""),
    ("member list -w protobuf", ""),
    ("member list --consistency=s", ""),
    ("member add", ""),
    ("member add x", ""),
    ("member add x y", ""),
    ("member remove nonsense", ""),
    ("member remove 1", ""),
    ("member remove", ""),
    ("member promote 1", ""),
    ("member update 1 --peer-urls=http://127.0.0.1:1", ""),
    ("member update {member} --peer-urls=http://127.0.0.1:1", ""),
    (
        "member update {member} --peer-urls=http://127.0.0.1:2 -w json",
        "",
    ),
    (
        "member update {member} --peer-urls=http://127.0.0.1:4 -w protobuf",
        "",
    ),
    ("member list -w protobuf --hex", ""),
    ("member update {member}", ""),
    ("member update {member} --peer-urls=127.0.0.1:5", ""),
    ("member update {member} --peer-urls=ftp://127.0.0.1:5", ""),
    ("member update {member} --peer-urls=http://127.0.0.1", ""),
    ("member add x --peer-urls=http://127.0.0.1:5/path", ""),
    (
        "member add learning --learner --peer-urls=http://127.0.0.1:3",
        "",
    ),
    ("endpoint health", ""),
    ("endpoint health -w json", ""),
    ("endpoint health -w fields", ""),
    ("endpoint status", ""),
    ("endpoint status -w json", ""),
    ("endpoint status -w fields", ""),
    ("endpoint status -w table", ""),
    ("endpoint status -w protobuf", ""),
    ("endpoint hashkv", ""),
    ("endpoint hashkv -w json", ""),
    ("endpoint hashkv -w fields", ""),
    ("endpoint hashkv -w table", ""),
    ("endpoint hashkv --rev=8", ""),
    ("endpoint hashkv --rev=1000", ""),
    ("endpoint --cluster hashkv", ""),
    ("alarm list", ""),
    ("alarm list -w json", ""),
    ("alarm list -w fields", ""),
    ("alarm disarm", ""),
    ("alarm list extra", ""),
    ("move-leader {member}", ""),
    ("move-leader {member} -w json", ""),
    ("move-leader 1", ""),
    ("move-leader x", ""),
    ("move-leader", ""),
    ("downgrade validate 3.6", ""),
    ("downgrade validate 3.6 -w json", ""),
    ("downgrade validate 2.0", ""),
    ("downgrade validate", ""),
    ("downgrade cancel", ""),
    ("snapshot save {dir}/snapshot", ""),
    ("snapshot save", ""),
    ("snapshot save /nonexistent/dir/snapshot", ""),
    ("lock name echo held", ""),
    ("lock name false", ""),
    ("lock", ""),
    ("elect name", ""),
    ("elect", ""),
    ("elect -l name proposal", ""),
    ("make-mirror", ""),
    (
        "make-mirror --no-dest-prefix --dest-prefix=x 127.0.0.1:1",
        "",
    ),
    ("check perf --load=nonsense", ""),
    ("watch", ""),
    ("watch foo --", ""),
    ("watch foo bar --prefix", ""),
    ("watch -i", "watch foo --rev 8 nonsense --nonsense\n"),
    ("watch greeting --rev=3", ""),
    ("role add reader", ""),
    ("role add reader", ""),
    ("role add writer -w json", ""),
    ("role grant-permission reader read foo", ""),
    ("role grant-permission reader readwrite bar baz", ""),
    ("role grant-permission reader write pre --prefix", ""),
    (
        "role grant-permission reader read from --from-key -w json",
        "",
    ),
    ("role grant-permission reader read {empty} --prefix", ""),
    ("role grant-permission reader nonsense foo", ""),
    ("role grant-permission reader read", ""),
    ("role get reader", ""),
    ("role get reader -w json", ""),
    ("role get reader -w fields", ""),
    ("role get missing", ""),
    ("role list", ""),
    ("role list -w json", ""),
    ("role list -w fields", ""),
    ("role revoke-permission reader foo", ""),
    ("role revoke-permission reader bar baz", ""),
    ("role revoke-permission reader from --from-key", ""),
    ("role revoke-permission reader missing", ""),
    ("user add alice:secret", ""),
    ("user add bob --new-user-password=secret", ""),
    ("user add carol --no-password -w json", ""),
    ("user add dave --interactive=false", "secret\n"),
    ("user add :secret", ""),
    ("user add alice:secret", ""),
    ("user add", ""),
    ("user passwd dave --interactive=false", "other\n"),
    ("user passwd missing --interactive=false", "other\n"),
    ("user grant-role alice reader", ""),
    ("user grant-role alice missing", ""),
    ("user grant-role alice", ""),
    ("user get alice", ""),
    ("user get alice -w json", ""),
    ("user get alice --detail", ""),
    ("user get missing", ""),
    ("user list", ""),
    ("user list -w json", ""),
    ("user list -w fields", ""),
    ("user revoke-role alice reader", ""),
    ("user revoke-role alice reader", ""),
    ("user delete bob", ""),
    ("user delete missing", ""),
    ("role delete writer", ""),
    ("auth status", ""),
    ("auth status -w json", ""),
    ("auth enable", ""),
    ("user add root:secret", ""),
    ("auth enable", ""),
    ("get greeting", ""),
    ("get greeting --user=root:secret", ""),
    ("get greeting --user=root --password=secret", ""),
    ("get greeting --user=root:wrong", ""),
    ("endpoint health --user=alice:secret", ""),
    ("role get root --user=root:secret", ""),
    ("auth status --user=root:secret", ""),
    ("auth disable --user=root:secret", ""),
    ("auth disable", ""),
    ("unknown-command", ""),
    ("-v", ""),
    // Protobuf output.
    ("put pb 1 -w protobuf", ""),
    ("put pb 2 --prev-kv -w protobuf", ""),
    ("put pb --ignore-value --ignore-lease -w protobuf", ""),
    ("get pb -w protobuf", ""),
    ("get pb --keys-only -w protobuf", ""),
    ("get pb --print-value-only -w protobuf", ""),
    ("get {empty} --prefix --limit=2 -w protobuf", ""),
    ("get {empty} --prefix --count-only -w protobuf", ""),
    ("get {empty} --prefix --stream -w protobuf", ""),
    ("get missing -w protobuf", ""),
    (
        "txn -w protobuf",
        "mod(\"pb\") > \"0\"\n\nput pb 3\nget pb\ndel none\ndel pb/ --prefix\n\n\n",
    ),
    ("txn -w protobuf", "mod(\"pb\") < \"0\"\n\nput pb 3\n\n\n"),
    ("del pb --prev-kv -w protobuf", ""),
    ("del pb -w protobuf", ""),
    ("compaction 20 -w protobuf", ""),
    ("lease grant 1000", ""),
    ("lease grant 60 -w protobuf", ""),
    ("lease timetolive {lease} --keys -w protobuf", ""),
    ("lease keep-alive {lease} --once -w protobuf", ""),
    ("lease list -w protobuf", ""),
    ("lease revoke {lease} -w protobuf", ""),
    ("member remove 1 -w protobuf", ""),
    ("alarm list -w protobuf", ""),
    ("alarm disarm -w protobuf", ""),
    ("move-leader {member} -w protobuf", ""),
    ("downgrade validate 3.6 -w protobuf", ""),
    ("downgrade cancel -w protobuf", ""),
    ("endpoint health -w protobuf", ""),
    ("endpoint hashkv -w protobuf", ""),
    ("snapshot save {dir}/another -w protobuf", ""),
    ("defrag -w protobuf", ""),
    ("role add messages -w protobuf", ""),
    ("role grant-permission messages read a b -w protobuf", ""),
    ("role get messages -w protobuf", ""),
    ("role get missing -w protobuf", ""),
    ("role list -w protobuf", ""),
    ("user add messenger:secret -w protobuf", ""),
    ("user grant-role messenger messages -w protobuf", ""),
    ("user get messenger -w protobuf", ""),
    ("user list -w protobuf", ""),
    (
        "user passwd messenger --interactive=false -w protobuf",
        "x\n",
    ),
    ("user revoke-role messenger messages -w protobuf", ""),
    ("user delete messenger -w protobuf", ""),
    ("role revoke-permission messages a b -w protobuf", ""),
    ("role delete messages -w protobuf", ""),
    ("auth status -w protobuf", ""),
];

/// A CLI binary, its endpoint, and the cluster-specific values to mask in its output.
struct Cli {
    binary: PathBuf,
    endpoint: String,
    dir: tempfile::TempDir,
    member_id: u64,
    cluster_id: u64,
    lease: String,
}

impl Cli {
    async fn new(binary: PathBuf, member: &Member) -> Self {
        let status = member.client().status().await.unwrap();
        let header = status.header.unwrap();
        Self {
            binary,
            endpoint: member.address(),
            dir: tempfile::tempdir().unwrap(),
            member_id: header.member_id,
            cluster_id: header.cluster_id,
            lease: "0".into(),
        }
    }

    /// Returns the normalized output and the exit status of a command.
    fn run(&mut self, line: &str, input: &str) -> String {
        let dir = self.dir.path().display().to_string();
        let arguments = line.split(' ').map(|argument| {
            let argument = argument
                .replace("{lease}", &self.lease)
                .replace("{member}", &format!("{:x}", self.member_id))
                .replace("{dir}", &dir)
                .replace("{empty}", "")
                .replace("{space}", " ");
            OsString::from_vec(expand_invalid_utf8(&argument))
        });

        let mut child = Command::new(&self.binary)
            .env("ETCDCTL_ENDPOINTS", &self.endpoint)
            // A login counts against the dial timeout, and bcrypt can exceed the default timeout on
            // a busy machine.
            .env("ETCDCTL_DIAL_TIMEOUT", "30s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();

        let mut stdin = child.stdin.take().unwrap();
        // A command that does not read stdin may have closed it.
        let _ = stdin.write_all(&expand_invalid_utf8(input));
        drop(stdin);
        let output = wait_or_kill(child);

        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if line.starts_with("lease grant 1000")
            && let Some(id) = stdout.split(' ').nth(1)
        {
            self.lease = id.to_owned();
        }

        let code = output
            .status
            .code()
            .map_or("signal".into(), |code| code.to_string());
        let printed = if line.contains("-w protobuf") {
            self.normalize_protobuf(line, &output.stdout, &dir)
        } else {
            self.normalize(line, &stdout, &dir)
        };
        format!("{printed}exit code {code}\n")
    }

    /// Describes a protobuf response: its header revision, and the remaining bytes with IDs and
    /// addresses masked. Other output is treated as text.
    fn normalize_protobuf(&self, command_line: &str, bytes: &[u8], dir: &str) -> String {
        let header = match bytes {
            [0x0a, length, rest @ ..] if rest.len() >= usize::from(*length) => {
                pb::ResponseHeader::decode(&rest[..usize::from(*length)]).ok()
            }
            _ => None,
        };
        let Some(header) = header.filter(|header| header.member_id == self.member_id) else {
            // For some lease responses, etcdctl encodes only the header.
            return match pb::ResponseHeader::decode(bytes) {
                Ok(header) if header.member_id == self.member_id => {
                    format!("the header of revision {}\n", header.revision)
                }
                _ => self.normalize(command_line, &String::from_utf8_lossy(bytes), dir),
            };
        };
        assert_eq!(header.cluster_id, self.cluster_id);

        // Compare member responses as text, because their length prefixes depend on IDs and ports.
        // A MemberUpdate response also decodes as a MemberList response.
        if command_line.starts_with("member") {
            let decoded = pb::MemberListResponse::decode(bytes).unwrap();
            return self.normalize(command_line, &format!("{decoded:?}\n"), dir);
        }

        let mut rest = hex(&bytes[2 + usize::from(bytes[1])..]);
        let lease = u64::from_str_radix(&self.lease, 16).unwrap_or(0);
        for (id, name) in [(self.member_id, "<member>"), (lease, "<lease>")] {
            let mut encoded = Vec::new();
            prost::encoding::encode_varint(id, &mut encoded);
            if id != 0 {
                rest = rest.replace(&hex(&encoded), name);
            }
        }
        if command_line.starts_with("lease timetolive") {
            for ttl in REMAINING_TTL {
                let mut encoded = Vec::new();
                prost::encoding::encode_varint(ttl, &mut encoded);
                rest = rest.replace(&hex(&encoded), "<ttl>");
            }
        }
        rest = rest.replace(&hex(self.endpoint.as_bytes()), "<endpoint>");
        format!("revision {} {rest}\n", header.revision)
    }

    fn normalize(&self, command_line: &str, stdout: &str, dir: &str) -> String {
        let lease = i64::from_str_radix(&self.lease, 16).unwrap_or(0);
        let mut text = stdout
            .replace(&format!("{:x}", self.member_id), "<member>")
            .replace(&self.member_id.to_string(), "<member>")
            .replace(&format!("{:x}", self.cluster_id), "<cluster>")
            .replace(&self.cluster_id.to_string(), "<cluster>")
            .replace(&self.endpoint, "<endpoint>")
            .replace(dir, "<dir>");
        if lease != 0 {
            text = text
                .replace(&self.lease, "<lease>")
                .replace(&lease.to_string(), "<lease>");
        }
        if command_line.starts_with("lease timetolive") {
            text = REMAINING_TTL.fold(text, |text, ttl| text.replace(&ttl.to_string(), "<ttl>"));
        }

        // The output of these commands has random IDs, timings, or column widths that depend on an
        // ID or a port.
        let nondeterministic_commands = [
            "lease grant 60",
            "lock name echo",
            "member add learning",
            "member update",
            "hashkv",
        ];
        if nondeterministic_commands
            .iter()
            .any(|command| command_line.contains(command))
        {
            return text
                .split_inclusive('\n')
                .map(|output_line| mask_numbers(&sort_initial_cluster(output_line)))
                .collect();
        }

        let volatile_markers = [
            "took", "Took", "dbSize", "DBSize", "peerURLs", "PeerURL", "-w table",
        ];
        text.split_inclusive('\n')
            .map(|output_line| {
                let is_volatile = volatile_markers
                    .iter()
                    .any(|word| output_line.contains(word) || command_line.contains(word));
                if is_volatile
                    || command_line.starts_with("endpoint status")
                    || command_line.starts_with("member list")
                {
                    mask_numbers(output_line)
                } else {
                    output_line.to_owned()
                }
            })
            .collect()
    }
}

fn expand_invalid_utf8(text: &str) -> Vec<u8> {
    let parts: Vec<_> = text.split("{ff}").map(str::as_bytes).collect();
    parts.join(&b'\xff')
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Sorts the members in an `ETCD_INITIAL_CLUSTER="a=http://…,b=http://…"` line by name. The tools
/// print them in ID order, and the ID of a new member depends on the time.
fn sort_initial_cluster(line: &str) -> String {
    let cluster = line
        .strip_prefix("ETCD_INITIAL_CLUSTER=\"")
        .and_then(|rest| rest.strip_suffix("\"\n"));
    let Some(cluster) = cluster else {
        return line.to_owned();
    };
    let mut members: Vec<_> = cluster.split(',').collect();
    members.sort_unstable();
    format!("ETCD_INITIAL_CLUSTER=\"{}\"\n", members.join(","))
}

/// Collapses each number and each run of spaces to one character, because IDs, timings and sizes
/// differ.
fn mask_numbers(text: &str) -> String {
    let mut masked = String::new();
    for character in text.chars() {
        let replacement = match character {
            '0'..='9' | 'a'..='f' | '.' => '#',
            'µ' | 'm' | 's' | 'n' if masked.ends_with('#') => continue,
            other => other,
        };
        if ['#', ' ', '─'].contains(&replacement) && masked.ends_with(replacement) {
            continue;
        }
        masked.push(replacement);
    }
    masked
}

fn wait_or_kill(mut child: std::process::Child) -> std::process::Output {
    let start = std::time::Instant::now();
    loop {
        if child.try_wait().unwrap().is_some() {
            return child.wait_with_output().unwrap();
        }
        if start.elapsed() > scaled_timeout(TIMEOUT) {
            child.kill().unwrap();
            return child.wait_with_output().unwrap();
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn metastorectl_output_matches_etcdctl() {
    // Commands where etcdctl panics or prints Go's parser errors are not tested. For the two
    // commands below, metastorectl prints an extra line that starts with its name.
    let known_differences =
        BTreeMap::from([("version", "a third line"), ("unknown-command", "a hint")]);
    let members = [
        Member::start(Binary::Etcd).await,
        Member::start(Binary::Etcd).await,
    ];
    let mut etcdctl = Cli::new(tool("etcdctl"), &members[0]).await;
    let mut ours = Cli::new(metastorectl(), &members[1]).await;
    let mut report = String::new();
    for (line, input) in COMMANDS {
        let expected = etcdctl.run(line, input);
        let mut got = ours.run(line, input);
        if known_differences.contains_key(line) {
            got = got
                .lines()
                .filter(|line| !line.starts_with("metastorectl"))
                .map(|line| format!("{line}\n"))
                .collect();
        }
        if expected != got {
            let _ = writeln!(
                report,
                "\n== {line}\netcdctl:      {expected}\nmetastorectl: {got}"
            );
        }
    }
    assert!(report.is_empty(), "{report}");
}

/// Environment variables and arguments. `{endpoint}` is the member's client address.
const ENVIRONMENTS: &[(&[(&str, &str)], &str)] = &[
    (&[("ETCDCTL_ENDPOINTS", "{endpoint}")], "get key"),
    (&[("ETCDCTL_ENDPOINTS", "http://{endpoint}")], "get key"),
    (
        &[("ETCDCTL_ENDPOINTS", "127.0.0.1:1,{endpoint}")],
        "get key",
    ),
    (&[("ETCDCTL_ENDPOINTS", "\"{endpoint}\"")], "get key"),
    (&[("ETCDCTL_ENDPOINTS", "HTTP://{endpoint}/x")], "get key"),
    (
        &[("ETCDCTL_ENDPOINTS", "127.0.0.1:1")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_ENDPOINTS", "")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_ENDPOINTS", "127.0.0.1:1")],
        "--endpoints={endpoint} endpoint health",
    ),
    (
        &[("ETCDCTL_WRITE_OUT", "json")],
        "--endpoints={endpoint} get key --write-out=fields",
    ),
    (&[("ETCDCTL_WRITE_OUT", "json")], "version -w fields"),
    (
        &[("ETCDCTL_WRITE_OUT", "json")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_WRITE_OUT", "nonsense")],
        "--endpoints={endpoint} get key",
    ),
    (&[("ETCDCTL_HEX", "true")], "--endpoints={endpoint} get key"),
    (&[("ETCDCTL_API", "3")], "--endpoints={endpoint} get key"),
    (&[("ETCDCTL_API", "2")], "--endpoints={endpoint} get key"),
    (
        &[("ETCDCTL_NO_SUCH", "x")],
        "--endpoints={endpoint} get key",
    ),
    (&[("ETCDCTL_USER", "a:b")], "--endpoints={endpoint} get key"),
    (
        &[("ETCDCTL_USER", "a"), ("ETCDCTL_PASSWORD", "b")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_PASSWORD", "b")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_USER", "a:b")],
        "--endpoints={endpoint} --user=c:d get key",
    ),
    (
        &[("ETCDCTL_COMMAND_TIMEOUT", "20s")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_DEBUG", "false")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_CACERT", "/none")],
        "--endpoints=https://{endpoint} get key",
    ),
    (
        &[("ETCDCTL_INSECURE_TRANSPORT", "true")],
        "--endpoints={endpoint} get key",
    ),
    (
        &[("ETCDCTL_PREFIX", "true")],
        "--endpoints={endpoint} get ke",
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn environment_variables_match_etcdctl() {
    let member = Member::start(Binary::Etcd).await;
    member.client().put("key", "value").await.unwrap();

    let mut report = String::new();
    for (variables, line) in ENVIRONMENTS {
        let [expected, got] = [tool("etcdctl"), metastorectl()].map(|binary| {
            let expand = |text: &str| text.replace("{endpoint}", &member.address());
            let child = Command::new(binary)
                .envs(variables.iter().map(|(name, value)| (name, expand(value))))
                .args(line.split(' ').map(expand))
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            let output = wait_or_kill(child);
            let printed = String::from_utf8_lossy(&output.stdout);
            // Drop the version line that only metastorectl prints, and the timings.
            let printed: String = printed
                .lines()
                .filter(|line| !line.starts_with("metastorectl"))
                .map(|line| line.split("took").next().unwrap_or_default())
                .collect();
            format!("{:?} {printed}", output.status.code())
        });

        if expected != got {
            let _ = writeln!(
                report,
                "\n== {variables:?} {line}\netcdctl: {expected}\nours: {got}"
            );
        }
    }
    assert!(report.is_empty(), "{report}");
}

/// Watches `key` from revision 1 with `-w protobuf`, and returns the first message with an event.
fn first_watch_response(binary: &Path, endpoint: &str, key: &str) -> Vec<u8> {
    let mut child = Command::new(binary)
        .args([
            "--endpoints",
            endpoint,
            "watch",
            key,
            "--rev=1",
            "-w",
            "protobuf",
        ])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    let mut out = child.stdout.take().unwrap();
    let (sender, chunks) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut chunk = [0; 1024];
        while let Ok(length @ 1..) = out.read(&mut chunk) {
            if sender.send(chunk[..length].to_vec()).is_err() {
                return;
            }
        }
    });

    let mut message = Vec::new();
    loop {
        message.extend(
            chunks
                .recv_timeout(scaled_timeout(TIMEOUT))
                .expect("the event"),
        );
        let decoded = pb::WatchResponse::decode(&message[..]);
        if decoded.is_ok_and(|response| !response.events.is_empty()) {
            break;
        }
    }

    child.kill().unwrap();
    child.wait().unwrap();
    message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn protobuf_watch_output_matches_etcdctl() {
    let member = Member::start(Binary::Etcd).await;
    member.client().put("watched", "value").await.unwrap();
    let [expected, got] = [tool("etcdctl"), metastorectl()]
        .map(|binary| first_watch_response(&binary, &member.address(), "watched"));
    assert_eq!(hex(&got), hex(&expected));
}

fn spawn_ctl(endpoint: &str, arguments: &[&str]) -> RunningCommand {
    let mut command = Command::new(metastorectl());
    command
        .env("ETCDCTL_ENDPOINTS", endpoint)
        .args(arguments)
        .stdin(Stdio::piped());
    RunningCommand::start(&mut command)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_lock_elect_and_keep_alive_commands_work() {
    let member = Member::start(Binary::MetaStore).await;
    let endpoint = member.address();
    let client = member.client();
    client.put("w/a", "1").await.unwrap();

    let watch = spawn_ctl(
        &endpoint,
        &["watch", "--prefix", "w/", "--rev=1", "--prev-kv"],
    );
    assert_eq!(
        [watch.next_line(), watch.next_line(), watch.next_line()],
        ["PUT", "w/a", "1"]
    );
    let exec = spawn_ctl(
        &endpoint,
        &[
            "watch",
            "w/a",
            "--",
            "sh",
            "-c",
            "echo run $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_VALUE",
        ],
    );
    let mut interactive = spawn_ctl(&endpoint, &["watch", "-i"]);
    let stdin = interactive.child.0.stdin.as_mut().unwrap();
    stdin.write_all(b"watch w/a --rev 2\n").unwrap();
    let lines: Vec<_> = (0..3).map(|_| interactive.next_line()).collect();
    assert_eq!(lines, ["PUT", "w/a", "1"]);
    // The watch has no start revision and may not be open yet, so keep writing until it reports
    // something.
    eventually("the command runs", TIMEOUT, || async {
        client
            .put("w/a", "2")
            .await
            .map_err(|error| error.to_string())?;
        let next = exec.lines.recv_timeout(Duration::from_millis(200));
        next.map(drop).map_err(|error| error.to_string())
    })
    .await;
    while exec.next_line() != "run \"PUT\" \"2\"" {}
    drop((watch, exec, interactive));

    let holder = spawn_ctl(&endpoint, &["lock", "door"]);
    assert!(holder.next_line().starts_with("door/"));
    let waiter = spawn_ctl(&endpoint, &["lock", "door"]);
    let early_line = waiter.lines.recv_timeout(Duration::from_millis(300));
    assert!(early_line.is_err(), "two clients hold the lock");
    holder.interrupt();
    assert!(waiter.next_line().starts_with("door/"));
    drop((holder, waiter));

    let first = spawn_ctl(&endpoint, &["elect", "seat", "first"]);
    assert!(first.next_line().starts_with("seat/"));
    assert_eq!(first.next_line(), "first");
    let listener = spawn_ctl(&endpoint, &["elect", "--listen", "seat"]);
    assert!(listener.next_line().starts_with("seat/"));
    assert_eq!(listener.next_line(), "first");
    let second = spawn_ctl(&endpoint, &["elect", "seat", "second"]);
    first.interrupt();
    assert!(second.next_line().starts_with("seat/"));
    assert_eq!(second.next_line(), "second");
    assert!(listener.next_line().starts_with("seat/"));
    assert_eq!(listener.next_line(), "second");
    drop((first, second, listener));

    let grant_output = spawn_ctl(&endpoint, &["lease", "grant", "3"]).next_line();
    let lease = grant_output.split_whitespace().nth(1).unwrap().to_owned();
    let keep_alive = spawn_ctl(&endpoint, &["lease", "keep-alive", &lease]);
    for _ in 0..4 {
        assert!(keep_alive.next_line().contains("keepalived with TTL(3)"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn make_mirror_copies_keys_and_updates() {
    let source = Member::start(Binary::MetaStore).await;
    let target = Member::start(Binary::MetaStore).await;
    for number in 0..30 {
        let key = format!("m/{number:02}");
        source.client().put(key, number.to_string()).await.unwrap();
    }
    let _mirror = spawn_ctl(
        &source.address(),
        &[
            "make-mirror",
            "--prefix",
            "m/",
            "--dest-prefix",
            "copy/",
            &target.address(),
        ],
    );
    wait_for_value(&target.client(), "copy/29", "29", TIMEOUT).await;
    source.client().put("m/00", "changed").await.unwrap();
    wait_for_value(&target.client(), "copy/00", "changed", TIMEOUT).await;
}

fn help(binary: &Path, command: &[String]) -> String {
    let output = Command::new(binary)
        .args(command)
        .arg("--help")
        .output()
        .unwrap();
    let all = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(all).unwrap();
    assert!(
        output.status.success(),
        "{} {command:?}: {text}",
        binary.display()
    );
    text
}

/// Returns the subcommands listed in the help text of an etcd tool.
fn subcommands(help: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut in_command_list = false;
    for line in help.lines() {
        if line.ends_with(" commands") || line == "Available Commands:" {
            in_command_list = true;
        } else if line.is_empty() {
            in_command_list = false;
        } else if in_command_list && let Some(name) = line.split_whitespace().next() {
            names.push(name.to_owned());
        }
    }
    names
}

fn flags(help: &str) -> BTreeSet<&str> {
    help.split_whitespace()
        .filter_map(|word| word.strip_prefix("--"))
        .map(|word| {
            word.split(['=', ',', '.', '`', ')', '['])
                .next()
                .unwrap_or(word)
        })
        .filter(|name| name.starts_with(char::is_alphabetic))
        .collect()
}

/// Walks the commands of an etcd tool, and records the flags that its MetaStore counterpart lacks.
fn compare_commands(etcd_tool: &Path, ours: &Path, command: &[String], missing: &mut Vec<String>) {
    let etcd_help = help(etcd_tool, command);
    let children: Vec<_> = subcommands(&etcd_help)
        .into_iter()
        // Skip Cobra's built-in commands, and `migrate`, which means something else in our tool
        // (docs/limitations.md).
        .filter(|name| !["help", "completion", "migrate"].contains(&name.as_str()))
        .collect();
    for name in &children {
        let command = [command, std::slice::from_ref(name)].concat();
        compare_commands(etcd_tool, ours, &command, missing);
    }
    if !children.is_empty() {
        return;
    }
    let our_help = help(ours, command);
    // Our tools accept these flags, but need not list them in the help text.
    let hidden_flags = ["help", "timeout", "initial-memory-map-size"];
    for flag in flags(&etcd_help).difference(&flags(&our_help)) {
        // A flag is defined at the start of a line. Elsewhere it is only mentioned.
        let is_defined = etcd_help.lines().any(|line| {
            line.trim_start()
                .trim_start_matches("-w, ")
                .starts_with(&format!("--{flag}"))
        });
        if is_defined && !hidden_flags.contains(flag) {
            missing.push(format!("{} --{flag}", command.join(" ")));
        }
    }
}

#[test]
#[ignore = "needs external tools"]
fn all_commands_and_flags_of_the_etcd_tools_exist() {
    let mut missing = Vec::new();
    let metastoreutl = metastorectl().with_file_name("metastoreutl");
    for (etcd_tool, ours) in [
        (tool("etcdctl"), metastorectl()),
        (tool("etcdutl"), metastoreutl),
    ] {
        compare_commands(&etcd_tool, &ours, &[], &mut missing);
    }
    let options = |binary: &Path| {
        let output = Command::new(binary).arg("options").output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let etcd_help = options(&tool("etcdctl"));
    let our_help = options(&metastorectl());
    missing.extend(
        flags(&etcd_help)
            .difference(&flags(&our_help))
            .map(ToString::to_string),
    );
    assert_eq!(missing, Vec::<String>::new());
}
