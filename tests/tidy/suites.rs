//! Every test suite must be documented, and must run in a workflow. A suite that never runs breaks
//! unnoticed.

use std::path::Path;

use super::{assert_no_violations, files_under, read};

/// The names of the directories of `tests/e2e` that have a `run.sh`.
fn suites() -> Vec<String> {
    let suites: Vec<_> = files_under("tests/e2e")
        .iter()
        .filter(|path| path.ends_with("run.sh"))
        .filter_map(|path| path.parent()?.strip_prefix("tests/e2e").ok())
        .map(|name| name.display().to_string())
        .filter(|name| !name.is_empty())
        .collect();

    assert!(
        suites.iter().any(|suite| suite == "operator"),
        "found only {suites:?}"
    );
    suites
}

/// The words of a workflow, without its comments.
fn workflow_words(name: &str) -> Vec<String> {
    read(&Path::new(".github/workflows").join(name))
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(|line| line.split([' ', ';']))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_nightly_and_release_workflows_run_every_end_to_end_suite() {
    let words = workflow_words("e2e.yml");
    let missing: Vec<_> = suites()
        .into_iter()
        .map(|suite| format!("SUITE={suite}"))
        .filter(|word| !words.contains(word))
        .collect();
    assert_no_violations(&missing, ".github/workflows/e2e.yml does not run:");

    for workflow in ["nightly.yml", "release.yml"] {
        let calls_it = workflow_words(workflow).contains(&"./.github/workflows/e2e.yml".to_owned());
        assert!(calls_it, "{workflow} does not call e2e.yml");
    }
}

#[test]
fn a_workflow_runs_every_part_of_the_operator_suite() {
    let script = read(Path::new("tests/e2e/operator/run.sh"));
    let (_, defaults) = script
        .split_once("${PARTS:=")
        .expect("run.sh lists its default parts");
    let defaults: Vec<_> = defaults
        .split('}')
        .take(1)
        .flat_map(str::split_whitespace)
        .collect();
    let words = workflow_words("e2e.yml");
    let core = read(Path::new("tests/e2e/operator/parts/core.sh"));

    let missing: Vec<_> = files_under("tests/e2e/operator/parts")
        .iter()
        .filter_map(|path| path.file_name()?.to_str()?.strip_suffix(".sh"))
        .filter(|part| !defaults.contains(part))
        .filter(|part| !core.contains(&format!("source \"$here/parts/{part}.sh\"")))
        .map(|part| format!("PARTS={part}"))
        .filter(|word| !words.contains(word))
        .collect();
    assert_no_violations(
        &missing,
        "neither the default parts of run.sh nor e2e.yml include:",
    );
}

#[test]
fn no_script_defines_a_shared_helper_again() {
    let common = Path::new("tests/tools/common.sh");
    let functions = |path: &Path| -> Vec<String> {
        read(path)
            .lines()
            .filter_map(|line| Some(line.split_once("() ")?.0.trim().to_owned()))
            .collect()
    };
    let shared = functions(common);
    assert!(shared.iter().any(|name| name == "eventually"));

    let mut copies = Vec::new();
    for path in [".ci", "server", "tests"].into_iter().flat_map(files_under) {
        if path != common && path.extension().is_some_and(|suffix| suffix == "sh") {
            for name in functions(&path).iter().filter(|name| shared.contains(name)) {
                copies.push(format!("{}: {name}", path.display()));
            }
        }
    }
    assert_no_violations(&copies, "source tests/tools/common.sh instead of defining:");
}

/// `apt_install` removes no package, and prints the command that would install what it cannot.
#[test]
fn scripts_install_packages_only_through_the_shared_helper() {
    let mut problems = Vec::new();
    for path in [".ci", "server", "tests"].into_iter().flat_map(files_under) {
        let is_script = path.extension().is_some_and(|suffix| suffix == "sh");
        if !is_script || path == Path::new("tests/tools/common.sh") {
            continue;
        }

        for (position, line) in read(&path).lines().enumerate() {
            if line.contains("apt-get install") && !line.contains("--simulate") {
                problems.push(format!("{}:{}", path.display(), position + 1));
            }
        }
    }
    assert_no_violations(&problems, "call apt_install of tests/tools/common.sh in:");
}

/// The runner's own Rust changes every six weeks, and one new lint would stop a release.
#[test]
fn the_workflows_use_the_pinned_rust() {
    let script = read(Path::new(".ci/scripts/rust.sh"));
    let pinned = script
        .lines()
        .find_map(|line| line.strip_prefix("readonly pinned="))
        .expect("rust.sh pins a version");

    let mut problems = Vec::new();
    for path in files_under(".github/workflows") {
        let workflow = read(&path);
        if !workflow.contains("\n  PINNED_RUST: \"1\"\n") {
            problems.push(format!("{} does not set PINNED_RUST", path.display()));
        }

        for image in workflow.split("container: rust:").skip(1) {
            if !image.starts_with(&format!("{pinned}-")) {
                problems.push(format!("{} has another Rust image", path.display()));
            }
        }
    }
    assert_no_violations(&problems, "use the Rust of .ci/scripts/rust.sh:");
}

#[test]
fn the_readme_lists_every_directory_and_suite() {
    let readme = read(Path::new("tests/README.md"));
    let directories = files_under("tests").into_iter().filter_map(|path| {
        let directory = path.parent()?.iter().nth(1)?;
        Some(format!("`{}/`", directory.display()))
    });
    let suites = suites().into_iter().map(|suite| format!("| `{suite}` |"));

    let mut missing: Vec<_> = directories
        .chain(suites)
        .filter(|text| !readme.contains(text))
        .collect();
    missing.dedup();
    assert_no_violations(&missing, "tests/README.md does not list:");
}

#[test]
fn no_test_can_reach_the_metadata_service_of_a_cloud() {
    let script = read(Path::new("tests/tools/no-metadata.sh"));

    for name in [
        "AWS_METADATA_ENDPOINT",
        "AZURE_MSI_ENDPOINT",
        "GCE_METADATA_HOST",
        "GCE_METADATA_IP",
    ] {
        let value = std::env::var(name).unwrap_or_default();
        assert!(value.ends_with("127.0.0.1:1"), "{name} is '{value}'");
        assert!(script.contains(&format!("export {name}={value}\n")));
    }
}
