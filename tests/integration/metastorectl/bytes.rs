//! metastorectl with keys, values and names that are not valid UTF-8.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use metastore_tests::binaries::metastorectl;
use metastore_tests::{Binary, Member, scaled_timeout};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Command line, stdin and expected output.
const STEPS: &[(&[u8], &[u8], &[u8])] = &[
    (b"put k\xff v\xfe", b"", b"OK\n"),
    // The key that a lossy UTF-8 conversion would produce.
    (b"put k\xef\xbf\xbd other", b"", b"OK\n"),
    (b"get k\xff", b"", b"k\xff\nv\xfe\n"),
    (b"get k\xff k\xff\x01 --print-value-only", b"", b"v\xfe\n"),
    (b"get --prefix k\xff --print-value-only", b"", b"v\xfe\n"),
    (b"get --from-key k\xf0 --print-value-only", b"", b"v\xfe\n"),
    (b"put k\xff", b"\xfd", b"OK\n"),
    (
        b"txn",
        b"val(\"k\xff\") = \"\xfd\"\nver(\"k\\xff\") = \"2\"\n\nput k\xff \"\xfc\"\nput 't\xff' x\n\nput never x\n\n",
        b"SUCCESS\n\nOK\n\nOK\n",
    ),
    (b"get k\xff --print-value-only", b"", b"\xfc\n"),
    (b"del t\xff", b"", b"1\n"),
    (b"role add r", b"", b"Role r created\n"),
    (
        b"role grant-permission r read k\xff --prefix",
        b"",
        b"Role r updated\n",
    ),
    (
        b"role get r",
        b"",
        b"Role r\nKV Read:\n\t[k\xff, l) (prefix k\xff)\nKV Write:\n",
    ),
    (
        b"role revoke-permission r k\xff --prefix",
        b"",
        b"Permission of range [k\xff, l) is revoked from role r\n",
    ),
    (b"del k\xff", b"", b"1\n"),
    (b"get k\xef\xbf\xbd --print-value-only", b"", b"other\n"),
];

fn command(member: &Member, line: &[u8]) -> Command {
    let arguments = line.split(|byte| *byte == b' ').map(OsStr::from_bytes);
    let mut command = Command::new(metastorectl());
    command
        .env("ETCDCTL_ENDPOINTS", member.address())
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    command
}

fn run(member: &Member, line: &[u8], input: &[u8]) -> Vec<u8> {
    let mut child = command(member, line).spawn().unwrap();
    // Most commands do not read stdin, and may have exited already.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap().stdout
}

/// Returns the first lines of a long-running command, or fewer on timeout.
fn first_lines(mut child: Child, count: usize) -> Vec<Vec<u8>> {
    let out = BufReader::new(child.stdout.take().unwrap()).split(b'\n');
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        let mut lines = out.take(count).map_while(Result::ok);
        lines.try_for_each(|line| sender.send(line))
    });
    let lines = std::iter::from_fn(|| lines.recv_timeout(scaled_timeout(TIMEOUT)).ok()).collect();
    child.kill().unwrap();
    child.wait().unwrap();
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_utf8_bytes_are_preserved() {
    let member = Member::start(Binary::MetaStore).await;
    for (line, input, output) in STEPS {
        assert_eq!(
            run(&member, line, input).escape_ascii().to_string(),
            output.escape_ascii().to_string(),
            "{}",
            line.escape_ascii()
        );
    }

    let grant_output = String::from_utf8(run(&member, b"lease grant 1000", b"")).unwrap();
    let lease = grant_output.split(' ').nth(1).unwrap();
    let put = [b"put l\xff x --lease=", lease.as_bytes()].concat();
    assert_eq!(run(&member, &put, b""), b"OK\n");
    let output = run(
        &member,
        format!("lease timetolive {lease} --keys").as_bytes(),
        b"",
    );
    assert!(
        output.ends_with(b", attached keys([l\xff])\n"),
        "{}",
        output.escape_ascii()
    );
    let output = run(&member, b"lock n\xff printenv ETCD_LOCK_KEY", b"");
    assert!(output.starts_with(b"n\xff/"), "{}", output.escape_ascii());

    let event = [&b"PUT"[..], b"l\xff", b"x"];
    let watch = command(&member, b"watch l\xff --rev=1").spawn().unwrap();
    assert_eq!(first_lines(watch, 3), event);
    let watch = command(&member, b"watch --rev=1")
        .env("ETCDCTL_WATCH_KEY", OsStr::from_bytes(b"l\xff"))
        .spawn()
        .unwrap();
    assert_eq!(first_lines(watch, 3), event);
    let mut watch = command(&member, b"watch -i").spawn().unwrap();
    let stdin = watch.stdin.as_mut().unwrap();
    stdin.write_all(b"watch l\xff --rev=1\n").unwrap();
    assert_eq!(first_lines(watch, 3), event);
}
