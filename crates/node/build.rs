//! Checks the prebuilt RocksDB. Records the directory of a dynamically linked one in the programs, so that they run
//! without `LD_LIBRARY_PATH`. A static one gets a static libstdc++.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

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
    } else {
        link_libstdcxx_statically();
    }
}

/// Links libstdc++ statically if the host has the archive, so that the node also runs on hosts with an older library.
///
/// librocksdb-sys passes `-lstdc++`, which `-static-libstdc++` does not affect. The linker takes a library from the
/// first directory that has it in either form, so this function adds a directory that holds only the archive.
fn link_libstdcxx_statically() {
    let linker = env::var_os("RUSTC_LINKER").unwrap_or_else(|| "cc".into());
    let Ok(output) = Command::new(linker).arg("-print-file-name=libstdc++.a").output() else { return };
    let archive = String::from_utf8_lossy(&output.stdout);
    let archive = Path::new(archive.trim());
    // The compiler prints the bare name of a file that it does not find.
    if archive.is_absolute() {
        let directory = env::var("OUT_DIR").expect("cargo sets OUT_DIR");
        let bytes = fs::read(archive).expect("libstdc++.a is readable");
        fs::write(Path::new(&directory).join("libstdc++.a"), bytes).expect("OUT_DIR is writable");
        println!("cargo::rerun-if-changed={}", archive.display());
        println!("cargo::rustc-link-search=native={directory}");
    }
}
