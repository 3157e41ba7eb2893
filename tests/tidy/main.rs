//! Repository lints, written as tests: the dependency rules between crates, forbidden constructs in
//! the sources, links in the documentation, and generated pages.
//!
//! `METASTORE_WRITE_PAGES=1 cargo test -p metastore-tests --test tidy generated` (part of `make
//! fix`) writes the generated pages instead of comparing them.

mod charts;
mod commands;
mod cycles;
mod suites;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use metastore_options as config;
use metastore_options::{OPTIONS, Status};
use metastore_proto::error_text::EtcdError;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the tests are in a subdirectory of the repository")
        .to_owned()
}

/// Returns all files under `dir`, relative to the root. Skips build output, installed packages and
/// hidden directories.
fn files_under(dir: &str) -> Vec<PathBuf> {
    const SKIPPED_DIRS: &[&str] = &["target", "node_modules"];
    let mut found = Vec::new();
    let mut dirs = vec![root().join(dir)];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).expect("a readable directory") {
            let path = entry.expect("a readable entry").path();
            let name = path
                .file_name()
                .expect("entries have names")
                .to_string_lossy()
                .into_owned();
            if path.is_dir() {
                if !name.starts_with('.') && !SKIPPED_DIRS.contains(&name.as_str()) {
                    dirs.push(path);
                }
            } else if name != ".git" {
                // In a linked git worktree, `.git` is a file.
                found.push(
                    path.strip_prefix(root())
                        .expect("below the root")
                        .to_owned(),
                );
            }
        }
    }
    found.sort();
    found
}

fn files_with_extension(dir: &str, extension: &str) -> Vec<PathBuf> {
    files_under(dir)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect()
}

fn read(path: &Path) -> String {
    fs::read_to_string(root().join(path))
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Reports all problems at once, so that they can be fixed in one go.
#[track_caller]
fn assert_no_violations(problems: &[String], rule: &str) {
    assert!(problems.is_empty(), "{rule}\n  {}\n", problems.join("\n  "));
}

// ---------------------------------------------------------------------------------------------
// Dependencies between crates

/// For each workspace crate, the workspace crates that it may depend on, without the `metastore-`
/// prefix. Each crate is listed after its dependencies.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    // Used by all crates.
    ("proto", ""),
    ("proto-codegen", ""),
    ("certificates", ""),
    ("disk", ""),
    ("telemetry", "proto"),
    ("cli", "proto"),
    // Pure logic: no clock, threads or sockets.
    ("revision-model", "proto"),
    ("store", "proto disk revision-model"),
    ("store-rocksdb", "disk revision-model store"),
    ("watch", "proto revision-model store"),
    ("lease", "proto"),
    ("auth", "proto store"),
    // Consensus: knows nothing about keys.
    ("raft-log", "proto disk"),
    ("consensus", "proto disk raft-log"),
    // Infrastructure.
    ("network", "telemetry certificates"),
    ("options", "proto cli telemetry network"),
    ("tokens", "proto auth certificates"),
    (
        "data-directory",
        "proto disk telemetry store store-rocksdb raft-log consensus",
    ),
    ("etcd-format", "disk"),
    (
        "etcd-convert",
        "proto disk revision-model store auth raft-log consensus data-directory etcd-format",
    ),
    ("object-stores", ""),
    ("lineage", ""),
    // One etcd keyspace, and the member that hosts it.
    ("raft-client", "proto telemetry consensus"),
    (
        "keyspace",
        "proto telemetry store watch lease auth tokens raft-client",
    ),
    (
        "member",
        "proto telemetry store watch auth raft-log consensus network data-directory raft-client keyspace",
    ),
    // Serving requests.
    ("grpc", "proto telemetry network"),
    // The client library, and live migration.
    ("client", "proto cli network grpc"),
    ("ui-proxy", "proto client"),
    (
        "mirror",
        "proto telemetry store consensus data-directory etcd-convert keyspace grpc client",
    ),
    ("gateway", "proto revision-model grpc"),
    (
        "api",
        "proto telemetry revision-model store watch lease auth network etcd-convert raft-client keyspace mirror member grpc",
    ),
    // Binaries.
    (
        "proxy",
        "proto cli telemetry revision-model network grpc gateway client",
    ),
    (
        "server",
        "proto disk telemetry revision-model store watch lease raft-log consensus network options tokens data-directory \
         etcd-convert raft-client keyspace mirror member grpc gateway api proxy client",
    ),
    (
        "metastoreutl",
        "proto disk cli revision-model store lease auth raft-log consensus options data-directory etcd-convert \
         watch tokens raft-client keyspace member",
    ),
    (
        "metastorectl",
        "proto disk cli certificates revision-model network client ui-proxy",
    ),
    (
        "history",
        "proto disk cli revision-model network etcd-format object-stores lineage client",
    ),
    // The operator uses the server only through its API.
    ("operator-api", ""),
    ("operator-core", "operator-api"),
    ("operator-resources", "operator-api"),
    (
        "operator",
        "proto disk cli revision-model certificates object-stores lineage operator-api operator-core \
         operator-resources network client ui-proxy",
    ),
    ("mutations", ""),
];

/// The test crate may depend on anything.
const TEST_CRATE: &str = "metastore-tests";

/// Crates with no clock, threads, sockets or randomness of their own, so that a simulation can
/// drive them.
const DETERMINISTIC_CRATES: &[&str] = &[
    "metastore-revision-model",
    "metastore-store",
    "metastore-watch",
    "metastore-lease",
    "metastore-auth",
    "metastore-operator-core",
    "metastore-operator-resources",
];

/// Returns the packages of the workspace, as `cargo metadata` describes them.
fn packages() -> Vec<serde_json::Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: serde_json::Value =
        serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON");
    metadata["packages"]
        .as_array()
        .expect("a list of packages")
        .clone()
}

/// Returns the dependencies of each workspace crate, without dev-dependencies.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    packages()
        .iter()
        .map(|package| {
            let name = package["name"]
                .as_str()
                .expect("packages have names")
                .to_owned();
            let crate_dependencies = package["dependencies"]
                .as_array()
                .expect("a list of dependencies")
                .iter()
                .filter(|dependency| dependency["kind"] != "dev")
                .map(|dependency| dependency["name"].as_str().expect("a name").to_owned())
                .collect();
            (name, crate_dependencies)
        })
        .collect()
}

#[test]
fn crate_dependencies_follow_the_layers() {
    let allowed: BTreeMap<_, _> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut problems = Vec::new();
    for (name, crate_dependencies) in dependencies() {
        if name == TEST_CRATE {
            continue;
        }
        let Some(allowed) = allowed.get(name.trim_start_matches("metastore-")) else {
            problems.push(format!("{name} has no entry in ALLOWED_DEPENDENCIES"));
            continue;
        };
        for dependency in &crate_dependencies {
            if let Some(dependency) = dependency.strip_prefix("metastore-")
                && !allowed
                    .split_whitespace()
                    .any(|allowed| allowed == dependency)
            {
                problems.push(format!("{name} uses metastore-{dependency}"));
            }
        }
    }
    assert_no_violations(
        &problems,
        "ALLOWED_DEPENDENCIES in this file does not allow these dependencies:",
    );
}

#[test]
fn modules_of_a_crate_form_no_cycle() {
    let mut crates: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
    for path in ["server", "operator", "proto"]
        .iter()
        .flat_map(|dir| files_with_extension(dir, "rs"))
    {
        let mut ancestors = path.ancestors();
        if let Some(sources) = ancestors.find(|dir| dir.ends_with("src")) {
            let sources = sources.to_owned();
            crates.entry(sources).or_default().push(path);
        }
    }
    let problems: Vec<_> = crates
        .iter()
        .filter_map(|(dir, files)| {
            let sources: Vec<_> = files
                .iter()
                .filter(|path| !is_test(path))
                .map(|path| (path.strip_prefix(dir).expect("inside src"), read(path)))
                .collect();
            let cycle = cycles::find_cycle(&sources)?;
            Some(format!("{}: {}", dir.display(), cycle.join(" → ")))
        })
        .collect();
    assert_no_violations(
        &problems,
        "these modules form a cycle; move what they share into its own module:",
    );
}

#[test]
fn only_consensus_depends_on_openraft() {
    let problems: Vec<_> = dependencies()
        .into_iter()
        .filter(|(name, _)| name != "metastore-consensus" && name != TEST_CRATE)
        .filter(|(_, crate_dependencies)| {
            crate_dependencies
                .iter()
                .any(|dependency| dependency.starts_with("openraft"))
        })
        .map(|(name, _)| name)
        .collect();
    assert_no_violations(
        &problems,
        "only consensus may depend on openraft, whose API changes between releases; found in:",
    );
}

#[test]
fn deterministic_crates_have_no_clock_thread_socket_or_randomness() {
    const FORBIDDEN: &[&str] = &[
        "Instant::now",
        "SystemTime::now",
        "thread::spawn",
        "thread::sleep",
        "thread::Builder",
        "std::net",
        "rand::",
        "tokio::",
        "std::env::var",
    ];
    let mut problems = Vec::new();
    for (name, crate_dependencies) in dependencies() {
        if !DETERMINISTIC_CRATES.contains(&name.as_str()) {
            continue;
        }
        for dependency in ["tokio", "rand", "openraft", "tonic", "rocksdb"] {
            if crate_dependencies.contains(dependency) {
                problems.push(format!("{name} depends on {dependency}"));
            }
        }
        let dir = match name.strip_prefix("metastore-operator-") {
            Some(part) => format!("operator/crates/{part}/src"),
            None => format!(
                "server/crates/{}/src",
                name.trim_start_matches("metastore-")
            ),
        };
        problems.extend(find_forbidden(&files_with_extension(&dir, "rs"), FORBIDDEN));
    }
    assert_no_violations(
        &problems,
        "time, randomness and I/O must be passed in, so that a seed can replay a run:",
    );
}

/// A keyspace (one logical etcd: keys, watches, leases and auth) is independent of the machine it
/// runs on, so that the simulation can run it.
#[test]
fn keyspace_has_no_socket_file_or_process() {
    const FORBIDDEN: &[&str] = &[
        "TcpStream",
        "TcpListener",
        "UnixStream",
        "UdpSocket",
        "std::fs",
        "tokio::fs",
        "std::process",
        "std::env",
    ];
    assert_no_violations(
        &find_forbidden(
            &files_with_extension("server/crates/keyspace/src", "rs"),
            FORBIDDEN,
        ),
        "sockets, files and processes belong to the member, not to the keyspace:",
    );
}

/// `authority.rs` routes each request to the authoritative cluster (this cluster, or the source
/// cluster that it mirrors), so that handlers need not know about mirroring.
#[test]
fn only_allowlisted_files_call_is_mirroring() {
    const FILES: &[&str] = &[
        // Tells the audit log that the keys of a revoked lease are unknown.
        "server/crates/api/src/lease.rs",
        // Reports the live migration state.
        "server/crates/api/src/mirror.rs",
        // Sets the root password at startup.
        "server/crates/keyspace/src/auth/requests.rs",
        "server/crates/keyspace/src/authority.rs",
        "server/crates/keyspace/src/mirror.rs",
        // Applies the Raft log. A cutover or rollback may be committed after a request has been
        // routed.
        "server/crates/keyspace/src/state.rs",
        // These two report the live migration state.
        "server/crates/member/src/recent.rs",
        "server/crates/member/src/status.rs",
        // Decides which cluster a request to the source may go to.
        "server/crates/mirror/src/identity.rs",
        // These two mirror the source cluster or switch the authoritative cluster.
        "server/crates/mirror/src/ingest.rs",
        "server/crates/mirror/src/rollback.rs",
        // Takes over a listen address of the source cluster.
        "server/metastore/src/mirror.rs",
    ];
    let mut found = files_with_extension("server", "rs");
    found.retain(|path| {
        let text = read(path);
        production_lines(path, &text).any(|(_, line)| line.contains(".is_mirroring()"))
    });
    let found: Vec<_> = found.iter().map(|path| path.to_string_lossy()).collect();
    assert_eq!(
        found, FILES,
        "requests are routed in keyspace/src/authority.rs; other files must not call is_mirroring():"
    );
}

/// All decisions about a cluster live in one crate, where they are easy to find and to simulate.
#[test]
fn operator_decision_logic_stays_in_the_core_crate() {
    const FORBIDDEN: &[&str] = &[
        "classify(",
        "Class::",
        "object.spec =",
        "spec.paused",
        "spec.hibernated",
        "spec.recovery",
        "spec.maintenance",
        "spec.upgrade",
    ];
    let mut files = files_with_extension("operator/src", "rs");
    // The kubectl plugin writes specs.
    files.retain(|path| !path.components().any(|part| part.as_os_str() == "bin"));
    assert_no_violations(
        &find_forbidden(&files, FORBIDDEN),
        "decisions based on a cluster's state and policies belong in operator/crates/core:",
    );
}

#[test]
fn every_channel_of_the_server_is_bounded() {
    const UNBOUNDED: &[&str] = &[
        "unbounded",
        "UnboundedSender",
        "UnboundedReceiver",
        "mpsc::channel()",
        "mpsc::channel::<",
        "= channel()",
    ];
    let mut problems = Vec::new();
    for path in files_with_extension("server", "rs") {
        let text = read(&path);
        for (number, line) in production_lines(&path, &text) {
            let is_unbounded = |name: &&str| {
                if name.ends_with('<') {
                    line.contains(*name) && line.contains(">()")
                } else {
                    line.contains(*name)
                }
            };
            if UNBOUNDED.iter().any(is_unbounded) {
                problems.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    assert_no_violations(
        &problems,
        "an unbounded queue can exhaust memory; give it a named capacity, and document what happens when it is full:",
    );
}

/// Describes each line of production code that contains a forbidden string.
fn find_forbidden(files: &[PathBuf], forbidden: &[&str]) -> Vec<String> {
    let mut problems = Vec::new();
    for path in files {
        for (number, line) in production_lines(path, &read(path)) {
            let found = forbidden.iter().find(|text| line.contains(**text));
            problems.extend(found.map(|text| format!("{}:{number} has {text}", path.display())));
        }
    }
    problems
}

/// Returns whether a file contains only test code.
fn is_test(path: &Path) -> bool {
    path.components().any(|part| {
        let part = part.as_os_str().to_string_lossy();
        // The store's reference model is test code too.
        part.starts_with("reference_model")
            || part == "tests"
            || part == "tests.rs"
            || part.ends_with("_tests.rs")
            || part == "benches"
    })
}

/// Returns the numbered lines of a source file, without tests and comments.
fn production_lines<'a>(
    path: &Path,
    text: &'a str,
) -> impl Iterator<Item = (usize, &'a str)> + use<'a> {
    let is_test = is_test(path);
    text.lines()
        .enumerate()
        .map(|(position, line)| (position + 1, line))
        .take_while(move |(_, line)| !is_test && *line != "mod tests {")
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
}

#[test]
fn libraries_have_typed_errors() {
    let mut problems = Vec::new();
    for dir in ["proto", "server/crates", "operator/crates"] {
        for path in files_with_extension(dir, "rs") {
            let text = read(&path).replace("pub async fn ", "pub fn ");
            let signatures = text
                .split("pub fn ")
                .skip(1)
                .filter_map(|rest| rest.split('{').next());
            let results = signatures.filter_map(|signature| signature.split_once("Result<"));
            for (name, _) in results.filter(|(_, result)| result.ends_with(", String> ")) {
                problems.push(format!("{}: {name}", path.display()));
            }
        }
    }
    assert_no_violations(
        &problems,
        "A public function must return an error type, not a String:",
    );
}

#[test]
fn every_crate_inherits_the_workspace_lints() {
    let problems: Vec<_> = files_under("")
        .into_iter()
        .filter(|path| path.file_name().is_some_and(|name| name == "Cargo.toml"))
        .filter(|path| path.parent() != Some(Path::new("")))
        // The fuzz targets and the example are not part of the workspace.
        .filter(|path| path.parent() != Some(Path::new("tests/fuzz")))
        .filter(|path| path.parent() != Some(Path::new("examples/rust")))
        .filter(|path| !read(path).contains("[lints]\nworkspace = true"))
        .map(|path| path.display().to_string())
        .collect();
    assert_no_violations(&problems, "`[lints] workspace = true` is missing in:");
}

// ---------------------------------------------------------------------------------------------
// Sources

#[test]
fn every_crate_has_documentation() {
    let problems: Vec<_> = files_with_extension("", "rs")
        .into_iter()
        .filter(|path| path.ends_with("src/lib.rs") || path.ends_with("src/main.rs"))
        .filter(|path| !read(path).starts_with("//! "))
        .map(|path| path.display().to_string())
        .collect();
    assert_no_violations(&problems, "crate-level documentation is missing in:");
}

/// Some targets have `test = false`, to save build time. Cargo silently ignores a unit test in such
/// a target, so the test would never run.
#[test]
fn no_unit_test_is_in_a_target_whose_tests_are_disabled() {
    let packages = packages();
    let disabled_targets = packages
        .iter()
        .flat_map(|package| package["targets"].as_array().expect("a list of targets"))
        .filter(|target| target["test"] == false && target["kind"][0] != "test");

    let mut problems = Vec::new();
    for target in disabled_targets {
        let entry_point = Path::new(target["src_path"].as_str().expect("a path"));
        let directory = entry_point.parent().expect("a file is in a directory");

        // The modules beside a `lib.rs` belong to the library, and not to a `main.rs` there.
        let has_modules = entry_point.ends_with("lib.rs")
            || (entry_point.ends_with("main.rs") && !directory.join("lib.rs").exists());
        let mut files = vec![entry_point.to_owned()];
        if has_modules {
            files = files_with_extension(directory.to_str().expect("a UTF-8 path"), "rs");
            files.retain(|path| !root().join(path).starts_with(directory.join("bin")));
        }

        files.retain(|path| read(path).contains("#[cfg(test)]"));
        problems.extend(files.iter().map(|path| path.display().to_string()));
    }
    assert_no_violations(
        &problems,
        "these unit tests never run; move them to tests/:",
    );
}

#[test]
fn no_todo_markers_are_left_in_the_sources() {
    // Assembled from parts, so that this file does not match itself.
    let forbidden = [
        ["todo", "!("],
        ["unimplemented", "!("],
        ["dbg", "!("],
        ["FIX", "ME"],
        ["XX", "X"],
    ]
    .map(|parts| parts.concat());
    let mut problems = Vec::new();
    for path in files_with_extension("", "rs") {
        if path
            .components()
            .any(|part| part.as_os_str() == "generated")
        {
            continue;
        }
        for (position, line) in read(&path).lines().enumerate() {
            if let Some(found) = forbidden.iter().find(|forbidden| line.contains(*forbidden)) {
                problems.push(format!("{}:{} has {found}", path.display(), position + 1));
            }
        }
    }
    assert_no_violations(
        &problems,
        "document missing features in docs/limitations.md instead:",
    );
}

#[test]
fn no_machine_specific_paths_are_in_the_repository() {
    let forbidden = [
        format!("/{}/", "work"),
        format!("/{}/", "root"),
        format!("/{}/runner", "home"),
    ];
    let mut problems = Vec::new();
    for path in files_under("") {
        let Ok(text) = fs::read_to_string(root().join(&path)) else {
            continue;
        };
        for (position, line) in text.lines().enumerate() {
            if forbidden
                .iter()
                .any(|forbidden| line.contains(forbidden.as_str()))
            {
                problems.push(format!("{}:{}", path.display(), position + 1));
            }
        }
    }
    assert_no_violations(&problems, "machine-specific paths:");
}

#[test]
fn shell_scripts_parse() {
    let mut scripts = files_with_extension("", "sh");
    scripts.push(PathBuf::from(".ci/run"));
    let mut problems = Vec::new();
    for script in scripts {
        let output = Command::new("bash")
            .arg("-n")
            .arg(root().join(&script))
            .output()
            .expect("bash runs");
        if !output.status.success() {
            problems.push(String::from_utf8_lossy(&output.stderr).into_owned());
        }
    }
    assert_no_violations(&problems, "syntax errors:");
}

// ---------------------------------------------------------------------------------------------
// Documentation

#[test]
fn links_in_documents_resolve() {
    let mut problems = Vec::new();
    for path in files_with_extension("", "md") {
        let text = without_code(&read(&path));
        for target in link_targets(&text) {
            if target.contains("://") || target.starts_with("mailto:") {
                continue;
            }
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let linked_file = match file {
                "" => path.clone(),
                file => path.parent().unwrap_or(Path::new("")).join(file),
            };
            if !root().join(&linked_file).exists() {
                problems.push(format!("{}: {target}", path.display()));
            } else if !anchor.is_empty() && !anchors(&read(&linked_file)).contains(anchor) {
                problems.push(format!("{}: no heading for {target}", path.display()));
            }
        }
    }
    assert_no_violations(&problems, "broken links:");
}

/// Documents mentioned in sources and messages must exist, since users follow these references when
/// in trouble.
#[test]
fn documents_mentioned_in_sources_exist() {
    let mut problems = BTreeSet::new();
    for path in files_under("") {
        let is_source = path.extension().is_some_and(|extension| {
            ["rs", "sh", "toml", "proto"]
                .iter()
                .any(|known| extension == *known)
        });
        if !is_source || path.ends_with("tests/tidy/main.rs") {
            continue;
        }
        let text = read(&path);
        for (start, _) in text.match_indices("docs/") {
            let name: String = text[start..]
                .chars()
                .take_while(|c| c.is_ascii_alphanumeric() || "/-_.".contains(*c))
                .collect();
            if name.ends_with(".md") && !root().join(&name).exists() {
                problems.insert(format!("{} mentions {name}", path.display()));
            }
        }
    }
    let problems: Vec<_> = problems.into_iter().collect();
    assert_no_violations(&problems, "these documents do not exist:");
}

/// Removes fenced and inline code, which can look like links.
fn without_code(text: &str) -> String {
    let mut result = String::new();
    let mut in_fence = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_fence = !in_fence;
        } else if !in_fence {
            let prose: Vec<_> = line.split('`').step_by(2).collect();
            result.push_str(&prose.join("`"));
        }
        result.push('\n');
    }
    result
}

fn link_targets(text: &str) -> Vec<&str> {
    text.match_indices("](")
        .filter_map(|(start, _)| {
            let target = text[start + 2..].split([')', '\n']).next()?;
            Some(target.split(' ').next().unwrap_or(target))
        })
        .collect()
}

/// Returns the anchors that GitHub generates for a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    text.lines()
        .filter_map(|line| Some(line.strip_prefix('#')?.trim_start_matches('#').trim()))
        .map(|heading| {
            heading
                .to_lowercase()
                .chars()
                .filter(|c| c.is_alphanumeric() || " -_".contains(*c))
                .map(|c| if c == ' ' { '-' } else { c })
                .collect()
        })
        .collect()
}

#[test]
fn limitations_list_every_unsupported_option() {
    let page = read(Path::new("docs/limitations.md")).to_lowercase();
    let problems: Vec<_> = OPTIONS
        .iter()
        .filter_map(|option| match option.status {
            Status::Unsupported(feature) => Some((option.name, feature)),
            Status::Supported | Status::Ignored(_) => None,
        })
        .filter(|(_, feature)| !page.contains(&feature.to_lowercase()))
        .map(|(name, feature)| format!("--{name}: {feature}"))
        .collect();
    assert_no_violations(
        &problems,
        "docs/limitations.md does not mention these unsupported features:",
    );
}

#[test]
fn troubleshooting_lists_every_error_with_its_code() {
    let page = read(Path::new("docs/operations/troubleshooting.md"));
    let problems: Vec<_> = EtcdError::ALL
        .iter()
        .map(|error| {
            let code = error.code();
            format!("| `{}` | {code:?} ({}) |", error.text(), code as i32)
        })
        .filter(|row| !page.contains(row))
        .collect();
    assert_no_violations(
        &problems,
        "docs/operations/troubleshooting.md needs a row with the cause and the remedy, starting with:",
    );
}

#[test]
fn the_server_reads_every_supported_option() {
    let sources: Vec<_> = files_with_extension("server", "rs")
        .iter()
        .filter(|path| !path.ends_with("options/src/options.rs"))
        .map(|path| read(path))
        .collect();
    let is_read = |field: &str| {
        let access = format!(".{field}");
        !field.is_empty()
            && sources.iter().any(|source| {
                let mut ends = source
                    .match_indices(&access)
                    .map(|(at, _)| at + access.len());
                ends.any(|end| {
                    !source[end..].starts_with(|c: char| c.is_alphanumeric() || c == '_')
                })
            })
    };
    let problems: Vec<_> = OPTIONS
        .iter()
        .filter(|option| option.status == Status::Supported && !is_read(option.field))
        .map(|option| format!("--{}", option.name))
        .collect();
    assert_no_violations(
        &problems,
        "the server never reads these options; mark them as ignored or unsupported in options.rs:",
    );
}

#[test]
fn generated_options_page_is_up_to_date() {
    check_page("docs/reference/configuration.md", &config::reference_page());
}

#[test]
fn generated_metrics_page_is_up_to_date() {
    check_page(
        "docs/reference/metrics.md",
        &metastore_telemetry::metrics::catalog::reference_page(),
    );
}

#[test]
fn generated_list_of_routes_is_up_to_date() {
    let page = read(Path::new("SECURITY.md"));
    let (before, rest) = page
        .split_once(" by `make fix`. -->\n")
        .expect("the start of the table");
    let (_, after) = rest.split_once("<!-- End").expect("the end of the table");
    let table = metastore_api::routes::markdown();
    check_page(
        "SECURITY.md",
        &format!("{before} by `make fix`. -->\n\n{table}\n<!-- End{after}"),
    );
}

fn check_page(path: &str, expected: &str) {
    let path = root().join(path);
    if std::env::var_os("METASTORE_WRITE_PAGES").is_some() {
        fs::write(&path, expected).expect("the page can be written");
        return;
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    if let Some((line, (found, expected))) = found
        .lines()
        .chain(std::iter::repeat("(end of the page)"))
        .zip(expected.lines().chain(std::iter::once("(end of the page)")))
        .enumerate()
        .find(|(_, (found, expected))| found != expected)
    {
        panic!(
            "{} is stale from line {}: run `make fix`\n found: {found}\nwanted: {expected}",
            path.display(),
            line + 1
        );
    }
}

#[test]
fn the_example_configuration_file_is_valid() {
    let path = root().join("examples/metastore.yml");
    let arguments = [
        "metastore".as_ref(),
        "--config-file".as_ref(),
        path.as_os_str(),
    ]
    .map(ToOwned::to_owned);
    match config::Config::from_process(arguments, []) {
        Ok(config::Parsed::Start { config, notices }) => {
            assert!(
                !notices
                    .iter()
                    .any(|notice| notice.message.contains("unknown key")),
                "{notices:?}"
            );
            config
                .initial_cluster()
                .expect("the member is part of its cluster");
        }
        other => panic!("the example does not start a server: {other:?}"),
    }
}
