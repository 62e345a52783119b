use super::*;
use std::fs;
use std::os::unix::fs::symlink;

struct Tree(tempfile::TempDir);

impl Tree {
    /// `NAME -> TARGET` is a link.
    fn new(files: &[&str]) -> Tree {
        let tree = Tree(tempfile::tempdir().unwrap());
        for file in files {
            let (name, target) = file.split_once(" -> ").map_or((*file, None), |(name, to)| (name, Some(to)));
            fs::create_dir_all(Path::new(&tree.at(name)).parent().unwrap()).unwrap();
            target.map_or_else(|| fs::write(tree.at(name), name), |to| symlink(to, tree.at(name))).unwrap();
        }
        tree
    }

    fn at(&self, name: &str) -> String {
        format!("{}/{name}", self.0.path().display())
    }

    /// The files of each job of up to nine, or the error.
    async fn jobs(&self, words: &[&str]) -> String {
        let word =
            |word: &&str| word.strip_prefix('@').map_or_else(|| self.at(word), |list| format!("@{}", self.at(list)));
        let text = match find(&words.iter().map(word).collect::<Vec<_>>()).await {
            Ok(found) => {
                let job = |job: std::ops::Range<usize>| {
                    found[job].iter().map(|file| &*file.path).collect::<Vec<_>>().join(" ")
                };
                SplitRule::files(9).split(&found).into_iter().map(job).collect::<Vec<_>>().join(" | ")
            }
            Err(error) => error.to_string(),
        };
        text.replace(&self.at(""), "")
    }
}

#[tokio::test]
async fn words_stand_for_the_files_that_a_shell_would_find() {
    let tree = Tree::new(&[
        "b.root",
        "a.root",
        "n[1].txt",
        "n1.txt",
        ".h.root",
        "sub/c.root",
        "sub/.git/d.root",
        "sub/.moso/7.1/e.root",
        "run[7]/f.root",
        "run7/g.root",
        "sub/link -> ../b.root",
        "sub/up -> ..",
        "alias -> run7",
    ]);
    for (words, jobs) in [
        (&[""][..], "a.root b.root n1.txt n[1].txt"),
        (&["*.root"], "a.root b.root"),
        (&[".*.root"], ".h.root"),
        (&["**/*.root"], "a.root b.root run7/g.root run[7]/f.root sub/c.root"),
        (&["sub/**"], "sub/c.root sub/link"),
        (&["n[1].txt"], "n[1].txt"),
        (&["run[7]/*.root"], "run[7]/f.root"),
        (&["{b,a}.root"], "b.root a.root"),
        (&["{a,x}.root"], "no file matches x.root"),
        (&["sub/link", "b.root", "sub/../b.root"], "b.root"),
        (&["b.root", "a.root", "run7", "run[7]", "n1.txt"], "b.root a.root | run7/g.root | run[7]/f.root | n1.txt"),
        (&["c.root"], "cannot read c.root: No such file or directory (os error 2)"),
    ] {
        assert_eq!(tree.jobs(words).await, jobs, "{words:?}");
    }
}

#[tokio::test]
async fn a_list_keeps_its_order_however_it_is_saved() {
    let tree = Tree::new(&["b", "a", "c", "c "]);
    let list = format!("# tumours\r\n\"{}\"\r\n\r\n  {}\r{}\n{0}\n", tree.at("b"), tree.at("a"), tree.at("c "));
    let wide: Vec<u8> = "\u{feff}".encode_utf16().chain(list.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for text in [list.clone().into_bytes(), format!("\u{feff}{list}").into_bytes(), wide] {
        fs::write(tree.at("list"), text).unwrap();
        assert_eq!(tree.jobs(&["@list", "c"]).await, "b a c  | c");
    }
}

#[tokio::test]
async fn what_cannot_be_read_or_is_left_out_is_named() {
    let tree = Tree::new(&[
        "dead/a",
        "dead/b -> gone",
        "loop/b -> b",
        "in/a",
        "in/.b",
        "in/sub/c",
        "in/.moso/x",
        "empty/sub/a",
    ]);
    for (word, why) in [
        ("dead/*", "dead/b is a link to gone"),
        ("loop", "loop/b is a link to b"),
        ("empty", "empty contains no files"),
    ] {
        assert!(tree.jobs(&["in", word]).await.starts_with(why), "{word}");
    }
    let left = LeftOut::default();
    ["in", "dead"].iter().for_each(|name| assert!(walk::find(tree.at(name).as_ref(), true, &left).is_ok()));
    let named: Vec<String> =
        left.warnings().iter().map(|text| text.rsplit(&tree.at("")).next().unwrap().into()).collect();
    assert_eq!(named, ["in/.b", "dead/b", "in/sub"]);
    assert_eq!(search(&[tree.at("*.none")], SplitRule::default(), true).await.unwrap(), []);
    assert!(search(&[tree.at("away/*.root")], SplitRule::default(), true).await.is_err());
}

#[tokio::test]
async fn a_huge_list_is_refused_without_being_read() {
    let list = tempfile::NamedTempFile::new().unwrap();
    list.as_file().set_len(4 << 30).unwrap();
    assert!(super::lines(list.path().to_str().unwrap()).await.unwrap_err().to_string().contains("exceeds 2 GiB"));
}
