use super::*;
use crate::split::SplitRule;
use std::os::unix::fs::symlink;

struct Tree(tempfile::TempDir);

impl Tree {
    fn new(files: &[&str]) -> Tree {
        let tree = Tree(tempfile::tempdir().unwrap());
        for file in files {
            fs::create_dir_all(tree.at(file).parent().unwrap()).unwrap();
            fs::write(tree.at(file), "data").unwrap();
        }
        tree
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Why a task with this input and output is refused. Empty: it is not.
    async fn refusal(&self, input: &str, output: &str) -> String {
        let mut jobs = Jobs::default();
        jobs.add(vec![Input::new(self.at(input).to_str().unwrap(), 4)], SplitRule::default()).unwrap();
        let target = Target::parse(self.at(output).to_str().unwrap(), true).unwrap();
        check_outputs(&target, &Arc::new(jobs), 0, Writer::ANYBODY)
            .await
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }
}

#[tokio::test]
async fn no_spelling_of_a_path_hides_an_input() {
    let tree = Tree::new(&["data/a.txt", "work/x", "links/x", "old/a.txt"]);
    symlink("data", tree.at("alias")).unwrap();
    symlink(tree.at("data/a.txt"), tree.at("links/a.txt")).unwrap();
    for (input, output) in [
        ("data/a.txt", "data"),
        ("work/../data/a.txt", "data"),
        ("data/a.txt", "alias"),
        ("data/a.txt", "new/deep/../../data"),
        ("data/a.txt", "work/../data/{stem}.txt"),
        ("links/a.txt", "data"),
        ("links/a.txt", "links"),
    ] {
        assert!(tree.refusal(input, output).await.contains("overwrite the input"), "{input} to {output}");
    }
    for output in ["data/{stem}.out", "new", "old"] {
        assert_eq!(tree.refusal("data/a.txt", output).await, "", "{output}");
    }
}

#[tokio::test]
async fn an_output_that_links_to_its_input_can_be_written_again() {
    let tree = Tree::new(&["data/a.txt", "soft/x", "hard/x"]);
    symlink(tree.at("data/a.txt"), tree.at("soft/a.txt")).unwrap();
    fs::hard_link(tree.at("data/a.txt"), tree.at("hard/a.txt")).unwrap();
    assert_eq!(tree.refusal("data/a.txt", "soft").await + &tree.refusal("data/a.txt", "hard").await, "");
    assert!(tree.refusal("soft/a.txt", "data").await.contains("overwrite the input"));
}

#[tokio::test]
async fn an_extension_does_not_take_the_tasks_own_outputs() {
    let (tree, mut jobs) = (Tree::new(&["a.txt", "a.sorted.txt"]), Jobs::default());
    let inputs = ["a.txt", "a.sorted.txt"].map(|name| Input::new(tree.at(name).to_str().unwrap(), 4));
    jobs.add(inputs.into(), SplitRule::default()).unwrap();
    let target = Target::parse(tree.at("{stem}.sorted.txt").to_str().unwrap(), true).unwrap();
    assert!(check_outputs(&target, &Arc::new(jobs), 1, Writer::ANYBODY).await.is_err());
}

fn writer(task: u64, job: &str, overwrites: bool) -> Writer {
    let mut body = moso_client::StagedCommand::default();
    (body.digest, body.overwrites) = (Some(task), overwrites);
    Writer::of(&body).job(&[job])
}

#[test]
fn an_output_replaces_only_what_the_same_job_has_left() {
    let makers: [fn(&Path); 4] = [
        |path| fs::write(path, "data").unwrap(),
        |path| fs::create_dir_all(path.join("part")).unwrap(),
        // These two cannot have an attribute, like all files of some file systems.
        |path| symlink("elsewhere", path).unwrap(),
        |path| fs::hard_link(path.with_file_name("input"), path).unwrap(),
    ];
    for (first, second) in makers.iter().flat_map(|first| makers.iter().map(move |second| (first, second))) {
        let tree = Tree::new(&["new/input"]);
        let put = |make: &fn(&Path), writer| {
            let output = tree.at("new/output");
            let _ = fs::remove_file(&output).or_else(|_| fs::remove_dir_all(&output));
            make(&output);
            publish(&output, &tree.at("out"), writer, &[]).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(put(first, writer(7, "a", false)) + &put(second, writer(7, "a", false)), "");
        assert!(put(first, writer(7, "b", true)).contains("another job of this task"));
        assert!(put(first, writer(8, "a", false)).contains("a different command"));
        assert_eq!(put(first, writer(8, "a", true)), "");
        assert!(fs::read_dir(tree.at(".moso-marks")).map_or(0, Iterator::count) <= 1);
    }
}

#[test]
fn what_somebody_has_changed_is_theirs() {
    let tree = Tree::new(&["new/file", "new/folder/a", "own", "data/s1/notes"]);
    let refusal = |name: &str, overwrites| {
        let checked = check_paths(&[tree.at(name)], &[], writer(7, "a", overwrites));
        checked.err().map(|error| error.to_string()).unwrap_or_default()
    };
    for name in ["file", "folder"] {
        publish(&tree.at("new").join(name), &tree.at(name), writer(7, "a", false), &[]).unwrap();
        assert_eq!(refusal(name, false), "");
    }
    fs::write(tree.at("file"), "edited").unwrap();
    fs::write(tree.at("folder/notes"), "precious").unwrap();
    for name in ["file", "own"] {
        assert!(
            refusal(name, false).contains("was created or modified outside moso") && refusal(name, true).is_empty()
        );
    }
    assert!(["folder", "data/s1"].iter().all(|name| refusal(name, true).contains("would replace a directory")));
    assert_eq!(refusal("new", false), "", "it is empty");
}

#[tokio::test]
async fn an_object_is_not_replaced_under_another_spelling_of_its_key() {
    let mut jobs = Jobs::default();
    jobs.add(vec![Input::new("s3://b/in/a", 1)], SplitRule::default()).unwrap();
    let checked =
        check_outputs(&Target::parse("s3://b//in/", true).unwrap(), &Arc::new(jobs), 0, Writer::ANYBODY).await;
    assert!(checked.unwrap_err().to_string().contains("overwrite the input"));
}

#[test]
fn what_was_written_beside_an_output_goes_with_it() {
    let (tree, own) =
        (Tree::new(&["new/a", "new/a b.idx", "new/a.log", "new/a.edited", "next/a"]), writer(7, "a", false));
    let beside = ["a b.idx", "a.log", "a.edited"].map(String::from);
    beside.iter().for_each(|name| publish(&tree.at("new").join(name), &tree.at(name), own, &[]).unwrap());
    publish(&tree.at("new/a"), &tree.at("a"), own, &beside).unwrap();
    fs::write(tree.at("a.edited"), "precious").unwrap();
    publish(&tree.at("next/a"), &tree.at("a"), own, &beside[1..2]).unwrap();
    assert_eq!(beside.map(|name| tree.at(&name).exists()), [false, true, true]);
}

#[test]
fn a_read_only_folder_is_published_replaced_and_deleted() {
    let tree = Tree::new(&["1/out/sub/a", "2/out/sub/b"]);
    // Root may do anything. This changes the user of the test's own thread only.
    if rustix::process::geteuid().is_root() {
        let nobody = rustix::process::Uid::from_raw(65_534);
        assert!(std::process::Command::new("chown").args(["-R", "65534"]).arg(tree.at("")).status().unwrap().success());
        rustix::thread::set_thread_res_uid(nobody, nobody, rustix::process::Uid::ROOT).unwrap();
    }
    for attempt in ["1", "2"] {
        let output = tree.at(attempt).join("out");
        [output.join("sub"), output.clone()]
            .iter()
            .for_each(|folder| fs::set_permissions(folder, Permissions::from_mode(0o555)).unwrap());
        publish(&output, &tree.at("out"), writer(7, "a", false), &[]).unwrap();
        remove_folder(&tree.at(attempt)).unwrap();
    }
    assert!(tree.at("out/sub/b").exists() && tree.at("out").metadata().unwrap().permissions().readonly());
    remove_folder(&tree.at("out")).unwrap();
}
