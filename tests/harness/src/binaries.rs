//! Locates the binaries under test and the external tools. Panics if a required tool cannot be
//! installed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Which server a fixture starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binary {
    /// Real etcd 3.7.5, the oracle. Set `METASTORE_TEST_ETCD` to use another binary.
    Etcd,
    /// The server built from this repository.
    MetaStore,
}

impl Binary {
    /// Returns the path of the executable.
    pub fn path(self) -> PathBuf {
        match self {
            Self::Etcd => match std::env::var_os("METASTORE_TEST_ETCD") {
                Some(path) => path.into(),
                None => tool("etcd"),
            },
            Self::MetaStore => metastore().to_owned(),
        }
    }

    /// Returns the name used in failure messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::MetaStore => "metastore",
        }
    }
}

/// Returns the server under test: MetaStore, or etcd with `METASTORE_TEST_SUBJECT=etcd`, which
/// verifies that a test's expectations match etcd.
pub fn server_under_test() -> Binary {
    match std::env::var("METASTORE_TEST_SUBJECT").as_deref() {
        Ok("etcd") => Binary::Etcd,
        Ok("metastore") | Err(_) => Binary::MetaStore,
        Ok(other) => panic!("METASTORE_TEST_SUBJECT={other} is neither etcd nor metastore"),
    }
}

/// Returns the path of a tool built by `tests/tools/install.sh`: etcd, etcdctl, etcdutl,
/// go-example, clientv3-check or x509-cases. Installs the tools on first use.
pub fn tool(name: &str) -> PathBuf {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY
        .get_or_init(|| run_installer("tools/install.sh"))
        .join(name)
}

/// Returns a wrapper that runs a script from `tests/integration/clients` with its libraries:
/// `run-python`, `run-node` or `run-java`. `tests/tools/install-clients.sh` installs them on first
/// use.
pub fn client_runner(name: &str) -> PathBuf {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY
        .get_or_init(|| run_installer("tools/install-clients.sh"))
        .join(name)
}

/// Returns the path of promtool, which `tests/tools/install-promtool.sh` finds or installs on first
/// use.
pub fn promtool() -> PathBuf {
    run_installer("tools/install-promtool.sh").join("promtool")
}

/// Returns the path of Lua 5.1, which `tests/tools/install-lua.sh` finds or installs on first use.
pub fn lua() -> PathBuf {
    run_installer("tools/install-lua.sh").join("lua5.1")
}

/// Returns the path of HAProxy, which `tests/tools/install-haproxy.sh` finds or installs on first
/// use.
pub fn haproxy() -> PathBuf {
    run_installer("tools/install-haproxy.sh").join("haproxy")
}

/// Returns the path of nginx, which `tests/tools/install-nginx.sh` finds or installs on first use.
pub fn nginx() -> PathBuf {
    run_installer("tools/install-nginx.sh").join("nginx")
}

/// The source of axe-core, an accessibility checker. `tests/tools/install-axe.sh` installs it on
/// first use.
pub fn accessibility_checker() -> String {
    let file = run_installer("tools/install-axe.sh").join("axe.min.js");
    std::fs::read_to_string(file).expect("the script has installed the file")
}

/// Returns the path of strace, which `tests/tools/install-strace.sh` finds or installs on first
/// use.
///
/// # Panics
///
/// If the installation fails, or tracing is not permitted.
pub fn strace() -> PathBuf {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| run_installer("tools/install-strace.sh").join("strace"))
        .clone()
}

/// Returns the path of chromedriver, which `tests/tools/install-browser.sh` finds or installs on
/// first use. Returns `None` if that fails; the script prints the reason.
pub fn browser_driver() -> Option<PathBuf> {
    static DRIVER: OnceLock<Option<PathBuf>> = OnceLock::new();
    let install = || Some(try_installer("tools/install-browser.sh")?.join("chromedriver"));
    DRIVER.get_or_init(install).clone()
}

/// Returns whether zsh and fish are in `PATH`. `tests/tools/install-shells.sh` installs them if it
/// can.
pub fn has_shells() -> bool {
    try_installer("tools/install-shells.sh").is_some()
}

fn run_installer(script: &str) -> PathBuf {
    try_installer(script).unwrap_or_else(|| panic!("tests/{script} failed: run it to see why"))
}

/// Runs an install script. Returns the directory that it prints on its last line, or `None` if it
/// fails.
fn try_installer(script: &str) -> Option<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(script);
    let output = Command::new("bash")
        .arg(&script)
        .stderr(std::process::Stdio::inherit())
        .output()
        .expect("bash is needed to install the test tools");
    if !output.status.success() {
        return None;
    }

    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().last().map(PathBuf::from)
}

/// `target/<profile>/metastore`, or `METASTORE_BIN` if set. Our other binaries are in the same
/// directory.
fn metastore() -> &'static Path {
    static PATH: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let find = || {
        if let Some(path) = std::env::var_os("METASTORE_BIN") {
            return Ok(path.into());
        }
        let test = std::env::current_exe().expect("the running test has a path");
        let directory = test
            .ancestors()
            .nth(5)
            .expect("tests are in target/<profile>/build/<package>/<hash>/out");
        build_binaries(directory)?;
        Ok(directory.join("metastore"))
    };
    PATH.get_or_init(find)
        .as_ref()
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the path of `metastorectl`.
pub fn metastorectl() -> PathBuf {
    metastore().with_file_name("metastorectl")
}

/// Rebuilds the binaries in `target/<profile>` if this test is running under cargo.
///
/// This is a no-op after `cargo test --workspace`. With a selection such as `--test integration`,
/// cargo does not build the binaries of other packages, so the test would run stale ones.
fn build_binaries(directory: &Path) -> Result<(), String> {
    let Some(cargo) = std::env::var_os("CARGO") else {
        return Ok(());
    };
    let profile = directory.file_name().filter(|name| *name != "debug");
    let mut command = Command::new(cargo);
    command
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args([
            "build",
            "--workspace",
            "--bin=metastore",
            "--bin=metastorectl",
        ])
        .args(["--bin=metastoreutl", "--bin=metastore-history"])
        // Including a test target makes cargo resolve the same features as for this test.
        .arg("--test=version")
        .arg("--profile")
        .arg(profile.unwrap_or("dev".as_ref()))
        .arg("--target-dir")
        .arg(
            directory
                .parent()
                .expect("a profile is in the target directory"),
        );

    // Remove the variables that cargo sets for tests, because some build scripts track them and
    // would rerun.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }

    let output = command
        .output()
        .map_err(|error| format!("cannot run cargo: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "cannot build the binaries: {}",
            String::from_utf8_lossy(&output.stderr)
        ))
    }
}
