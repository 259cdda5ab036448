//! Tests that the subcommands refuse to publish from a modified tree.

use std::process::Command;

#[test]
fn a_modified_tree_is_refused_before_anything_is_measured() {
    let tree = tempfile::tempdir().unwrap();
    std::fs::create_dir(tree.path().join("docs")).unwrap();
    for file in ["Cargo.toml", "docs/page.md"] {
        std::fs::write(tree.path().join(file), "").unwrap();
    }
    assert!(Command::new("git").args(["init", "--quiet"]).current_dir(&tree).status().unwrap().success());
    let subcommands = "compare,groups,scans,full,security,neighbours,transactions,backup,consul,conditions,\
                       follow,snapshots,coordination --only=locks,deployed,paper scaling,field,scale,sites,quotas,\
                       threads";
    for words in subcommands.split(',') {
        let mut bench = Command::new(env!("CARGO_BIN_EXE_scatter-bench"));
        let output = bench.args(words.split(' ')).arg("--write=docs/page.md").current_dir(&tree).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.starts_with("scatter-bench: results are not published from a modified"), "{words}: {error}");
        assert!(!output.status.success() && output.stdout.is_empty(), "{words}");
    }
}
