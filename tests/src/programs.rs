//! Where the programs under test are.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Which store a fixture starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// Real etcd 3.7.5, the oracle. `METASTORE_TEST_ETCD` names another version's program.
    Etcd,
    /// The server of this repository.
    MetaStore,
}

impl Program {
    /// Its executable file.
    pub fn path(self) -> PathBuf {
        match self {
            Self::Etcd => match std::env::var_os("METASTORE_TEST_ETCD") {
                Some(path) => path.into(),
                None => tool("etcd"),
            },
            Self::MetaStore => metastore().to_owned(),
        }
    }

    /// Its name in failure messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::MetaStore => "metastore",
        }
    }
}

/// The store that the process tests examine: MetaStore, or etcd with `METASTORE_TEST_SUBJECT=etcd`,
/// which shows whether a test is right about etcd.
pub fn subject() -> Program {
    match std::env::var("METASTORE_TEST_SUBJECT").as_deref() {
        Ok("etcd") => Program::Etcd,
        Ok("metastore") | Err(_) => Program::MetaStore,
        Ok(other) => panic!("METASTORE_TEST_SUBJECT={other} is neither etcd nor metastore"),
    }
}

/// A program that `tests/tools/install.sh` builds: etcd, etcdctl, etcdutl, benchmark or
/// clientv3-check. Installs them on first use.
///
/// # Panics
///
/// When they cannot be installed.
pub fn tool(name: &str) -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| installed_by("tools/install.sh")).join(name)
}

/// A command that runs a program of `tests/clients` with its libraries: `run-python`, `run-node`
/// or `run-java`. `tests/tools/install-clients.sh` installs them on first use.
///
/// # Panics
///
/// When they cannot be installed.
pub fn client_runner(name: &str) -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| installed_by("tools/install-clients.sh")).join(name)
}

/// promtool, which `tests/tools/install-promtool.sh` finds or installs on first use.
///
/// # Panics
///
/// When it cannot be installed.
pub fn promtool() -> PathBuf {
    installed_by("tools/install-promtool.sh").join("promtool")
}

/// nginx, which `tests/tools/install-nginx.sh` finds or installs on first use.
///
/// # Panics
///
/// When it cannot be installed.
pub fn nginx() -> PathBuf {
    installed_by("tools/install-nginx.sh").join("nginx")
}

/// The source of axe-core, a checker of accessibility. `tests/tools/install-axe.sh` installs it on first use.
///
/// # Panics
///
/// When it cannot be installed.
pub fn accessibility_checker() -> String {
    let file = installed_by("tools/install-axe.sh").join("axe.min.js");
    std::fs::read_to_string(file).expect("the script has installed the file")
}

/// strace, which `tests/tools/install-strace.sh` finds or installs on first use.
///
/// # Panics
///
/// When it cannot be installed, or must not trace.
pub fn strace() -> PathBuf {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| installed_by("tools/install-strace.sh").join("strace")).clone()
}

/// Path of the browser's driver, which `tests/tools/install-browser.sh` finds or installs on first use. `None`: it
/// cannot be installed here, and the script has printed why.
pub fn browser_driver() -> Option<PathBuf> {
    static DRIVER: OnceLock<Option<PathBuf>> = OnceLock::new();
    let install = || {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/install-browser.sh");
        let mut command = Command::new("bash");
        let output = command.arg(script).stderr(std::process::Stdio::inherit()).output().ok()?;
        let folder = String::from_utf8(output.stdout).ok()?;
        let folder = folder.lines().last().filter(|_| output.status.success())?;
        Some(Path::new(folder).join("chromedriver"))
    };
    DRIVER.get_or_init(install).clone()
}

/// Runs an installing script, which prints the folder of what it installed last.
fn installed_by(script: &str) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(script);
    let output = Command::new("bash")
        .arg(&script)
        .stderr(std::process::Stdio::inherit())
        .output()
        .expect("bash is needed to install the test tools");
    assert!(output.status.success(), "{} failed: run it by hand to see why", script.display());
    let text = String::from_utf8(output.stdout).expect("the script prints a path");
    PathBuf::from(text.lines().last().expect("the script prints the folder last"))
}

/// `target/<profile>/metastore`, or the binary that `METASTORE_BIN` names. Our other binaries are beside it.
fn metastore() -> &'static Path {
    static PROGRAM: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let find = || {
        if let Some(path) = std::env::var_os("METASTORE_BIN") {
            return Ok(path.into());
        }
        let test = std::env::current_exe().expect("the running test has a path");
        let directory = test.ancestors().nth(2).expect("tests are in target/<profile>/deps");
        build_binaries(directory)?;
        Ok(directory.join("metastore"))
    };
    PROGRAM.get_or_init(find).as_ref().unwrap_or_else(|error| panic!("{error}"))
}

/// `metastorectl`, beside the server.
pub fn metastorectl() -> PathBuf {
    metastore().with_file_name("metastorectl")
}

/// Brings the binaries in `target/<profile>` up to date, if cargo runs this test.
///
/// After `cargo test --workspace` there is nothing to do. But with a selection such as `--test members`, cargo does not
/// build the binaries of other packages, and the test would run old ones.
fn build_binaries(directory: &Path) -> Result<(), String> {
    let Some(cargo) = std::env::var_os("CARGO") else {
        return Ok(());
    };
    let profile = directory.file_name().filter(|name| *name != "debug");
    let mut command = Command::new(cargo);
    command
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["build", "--workspace", "--bin=metastore", "--bin=metastorectl"])
        .args(["--bin=metastoreutl", "--bin=metastore-history"])
        // With a test among the targets, dependencies have the same features as in the build of this test.
        .arg("--test=version")
        .arg("--profile")
        .arg(profile.unwrap_or("dev".as_ref()))
        .arg("--target-dir")
        .arg(directory.parent().expect("a profile is in the target directory"));
    // Cargo sets these for a test. Some build scripts watch them, and would run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    let output = command.output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("cannot build the binaries: {}", String::from_utf8_lossy(&output.stderr)))
    }
}
