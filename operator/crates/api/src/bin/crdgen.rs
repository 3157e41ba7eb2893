//! Generates the CRDs, the chart's values schema and the reference page. The only argument is the
//! repository root.

use std::path::Path;
use std::process::ExitCode;

use metastore_operator_api::generated_files;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [root] = arguments.as_slice() else {
        eprintln!("usage: crdgen ROOT");
        return ExitCode::from(2);
    };
    for (name, text) in generated_files() {
        let path = Path::new(root).join(&name);
        if let Err(error) = std::fs::write(&path, text) {
            eprintln!("{}: {error}", path.display());
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
