//! Checks the prebuilt RocksDB. Records the directory of a dynamically linked one in the programs, so that they run
//! without `LD_LIBRARY_PATH`.

use std::env;
use std::path::Path;

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_STATIC");
    let Ok(directory) = env::var("ROCKSDB_LIB_DIR") else { return };
    if !Path::new(&directory).is_dir() {
        println!("cargo::error=RocksDB is missing from {directory}; build with make or scripts/cargo.sh to restore it");
    }
    // `scripts/rocksdb.sh quick` chooses this name.
    let is_quick = directory.split('/').any(|name| name.starts_with("rocksdb-") && name.ends_with("-quick"));
    if is_quick && env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::error={directory} is only for debug builds; make release builds with scripts/cargo.sh");
    }
    if env::var_os("ROCKSDB_STATIC").is_none() {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
    }
}
