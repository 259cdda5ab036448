use super::*;

const PAGE: &str = "docs/reference/page.md";
/// Reports the commit in the file `commit` beside it.
const PROGRAM: &str = r#"fn main() {
    let file = std::env::current_exe().unwrap().with_file_name("commit");
    println!("program 1.0.0 ({})", std::fs::read_to_string(file).unwrap());
}"#;

struct Tree(tempfile::TempDir);

impl Tree {
    fn new() -> Self {
        let tree = Self(tempfile::tempdir().unwrap());
        for (path, text) in [("Cargo.toml", ""), (".gitignore", "/target"), ("src/main.rs", PROGRAM), (PAGE, "")] {
            tree.write(path, text);
        }
        tree.run("git init");
        tree
    }

    fn run(&self, line: &str) -> String {
        output(Command::new("sh").args(["-c", line]).current_dir(&self.0)).unwrap()
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn commit(&self) -> String {
        self.run("git add . && git -c user.name=a -c user.email=a@localhost -c commit.gpgsign=false commit -m a");
        self.run("git rev-parse --short=8 HEAD")
    }

    fn check(&self, page: &str, programs: &[&str]) -> Result<String, Refusal> {
        let programs = Vec::from_iter(programs.iter().map(|name| self.0.path().join("target").join(name)));
        check(Some(&self.0.path().join(page)), &programs)
    }
}

#[test]
fn only_changes_to_code_prevent_publishing() {
    let tree = Tree::new();
    let commit = tree.commit();
    for path in [PAGE, "docs/data/new.csv", "README.md", "new/README.md", "target/copy.md"] {
        tree.write(path, "changed");
        assert_eq!(tree.check(PAGE, &[]).unwrap(), commit, "{path}");
    }
    for change in ["echo >>src/main.rs", "touch src/new.rs", "git rm src/new.rs"] {
        tree.run(change);
        for page in [PAGE, "docs", "target/../docs"] {
            assert!(matches!(tree.check(page, &[]), Err(Refusal::Modified(files)) if files.contains("src/")));
        }
        assert!(tree.check("target/copy.md", &["missing"]).is_ok());
        tree.commit();
    }
    assert!(check(None, &[]).is_ok());
}

#[test]
fn a_check_that_cannot_run_refuses() {
    let tree = Tree::new();
    tree.commit();
    assert!(matches!(tree.check("docs/missing.md", &[]), Err(Refusal::Document(..))));
    assert!(matches!(tree.check(PAGE, &["missing"]), Err(Refusal::Command(..))));
    tree.write(".git/index", "damaged");
    assert!(matches!(tree.check(PAGE, &[]), Err(Refusal::Command(..))));
}

#[test]
fn programs_must_be_release_builds_of_the_trees_code() {
    let tree = Tree::new();
    let built = tree.commit();
    tree.write("target/commit", &built);
    for (name, flags) in [("lto", "-O -Clto=fat"), ("plain", "-O"), ("debug", ""), ("stripped", "-Cstrip=symbols")] {
        tree.run(&format!("rustc src/main.rs -o target/{name} {flags}"));
    }
    tree.write(PAGE, "results");
    tree.commit();
    assert_eq!(tree.check(PAGE, &["lto"]).unwrap(), built);
    for name in ["plain", "debug", "stripped"] {
        assert!(matches!(tree.check(PAGE, &["lto", name]), Err(Refusal::Unoptimised(path)) if path.ends_with(name)));
    }

    tree.write("src/new.rs", "");
    let modified = tree.commit() + "-modified";
    tree.write("target/copy.md", "");
    for commit in [built.as_str(), &modified, "unknown", "00000000", "HEAD", ""] {
        tree.write("target/commit", commit);
        assert!(matches!(tree.check(PAGE, &["lto"]), Err(Refusal::OtherCode(..))), "{commit}");
        assert_eq!(tree.check("target/copy.md", &["debug"]).unwrap(), commit);
    }
}
