//! Links the RocksDB that `build-rocksdb.sh` keeps in the user's cache.
//!
//! `.cargo/config.toml` prevents `librocksdb-sys` from compiling its own copy of RocksDB. This
//! script chooses the library by Cargo's profile, so that a release build never gets the
//! unoptimised one.

use std::env;
use std::error::Error;
use std::process::{Command, Stdio};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build-rocksdb.sh");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=CXX");
    // A packager has named their own library, or cargo was started outside the repository and has
    // not read its configuration. Either way, `librocksdb-sys` provides RocksDB.
    if env::var("ROCKSDB_LIB_DIR").as_deref() != Ok("/nonexistent") {
        return Ok(());
    }

    let output = Command::new("bash")
        .arg("build-rocksdb.sh")
        .args([env::var("PROFILE")?, env::var("CARGO_CFG_TARGET_ARCH")?])
        .arg(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?)
        .arg(env::var("DEP_LZ4_INCLUDE")?)
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err("cannot build RocksDB; the reason is printed above".into());
    }

    let directory = String::from_utf8(output.stdout)?;
    let directory = directory.trim_end();
    // Builds the library again if the cache was emptied.
    println!("cargo::rerun-if-changed={directory}/librocksdb.a");
    println!("cargo::rustc-link-search=native={directory}");
    // GNU ld reads its inputs once, in order: RocksDB must be loaded before lz4, which it calls.
    println!("cargo::rustc-link-lib=static:-bundle,+whole-archive=rocksdb");
    Ok(())
}
