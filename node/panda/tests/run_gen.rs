//! The wrapper of users' jobs, run as pilots run it: in a folder with the input files.

#![allow(clippy::unwrap_used)]

use moso_needs::needs;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

const WRAPPER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/job/run_gen.py");

/// Arguments, exit code, and what it leaves: files in the job's folder, or the last line that it writes.
const CASES: [(&str, i32, &str); 24] = [
    (r#"-o "{'out': 'u.out'}" -p "echo%20a%3Eout""#, 0, "u.out"),
    (r#"-o "{'out': 'u.out'}" -p true"#, 102, "did not write out"),
    (r#"-o "{'out': 'u.out'}" -p true --allowNoOutput=u.out"#, 0, ""),
    (r#"-o "{'h*.txt': 'u.tgz'}" -p "touch%20h1.txt%20h2.txt""#, 0, "u.tgz"),
    (r#"-o "{'h*.txt': 'u.tgz'}" -p true"#, 102, "did not write h*.txt"),
    (r#"-o "{'regex|^h': 'regex|^h'}" -p "touch%20h1%20h2%20x""#, 0, "h1 h2"),
    (r#"-o "{'out': 'u.out'}" -p "echo%20a%20%3E%20out" --execWithRealFileNames"#, 0, "u.out"),
    (r#"-i "['root://x//a', 'b']" --givenPFN -p "test%20%25IN%20=%20root://x//a,b""#, 0, ""),
    (r#"-i "['in1']" -p "grep%20-q%20one%20%25IN""#, 0, ""),
    (r#"-i "in1,in2" -p "test%20%25IN%20=%20in1,in2" --writeInputToTxt IN:list -o "{'list': 'u.list'}""#, 0, "u.list"),
    (r#"-i "['in1']" --inMap "{'IN': ['in1'], 'IN2': ['in2']}" -p "test%20%25IN%25IN2%20=%20in1in2""#, 0, ""),
    (r#"-i "['in3']" -p true"#, 41, "in3 was not found"),
    (r#"-p "exit%207""#, 7, "ended with 7"),
    (r#"-p "echo%20one;cat%20no-table""#, 1, "ended with 1: one | cat: no-table: No such file or directory"),
    (r#"-p "kill%20-9%20%24%24""#, 137, "ended with 137"),
    (r#"--merge "{'m': ['in1', 'in2'], 'n': ['in1']}""#, 0, "m n"),
    (r#"--merge "{'m': ['in1', 'in2']}" -j "exit 8; cat %IN > %OUT""#, 8, "ended with 8"),
    (r#"--merge "{'m': ['in1', 'in2']}" -j true"#, 102, "did not write m"),
    (r#"-p "echo%20x%20%3EuserJobMetadata.json""#, 102, "is not JSON"),
    (r#"-p "echo%20{}%20%3EuserJobMetadata.json""#, 0, "jobReport.json"),
    (r#"-i "['a;touch RAN']" --givenPFN -p "cat%20%25IN""#, 41, "contains special shell characters"),
    (r#"--trf --useArgJson --givenPFN --dbrFile=in2 --noExpandDBR -j "grep%20-q%20two%20in2""#, 0, ""),
    (r"--dbrFile=in3 --noExpandDBR -p true", 41, "in3 was not found"),
    (r"--no-such-option", 2, "wrong arguments"),
];

#[needs(python)]
#[test]
fn options_do_what_pandas_wrapper_does() {
    for (arguments, code, left) in CASES {
        let folder = tempfile::tempdir().unwrap();
        let inputs = [("in1", "one"), ("in2", "two")];
        for (name, content) in inputs {
            fs::write(folder.path().join(name), content).unwrap();
        }
        let line = format!(
            "python3 {WRAPPER} -j \"\" --sourceURL http://x -r . {arguments} > payload.stdout 2> payload.stderr"
        );
        let run = Command::new("bash").args(["-c", &line]).current_dir(folder.path()).status().unwrap();
        let said = ["stderr", "stdout"].map(|name| {
            let path = folder.path().join(format!("payload.{name}"));
            let text = fs::read_to_string(&path).unwrap();
            fs::remove_file(path).unwrap();
            text
        });
        let said = said.concat();
        assert_eq!(run.code(), Some(code), "{arguments}: {said}");
        let files = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let files: BTreeSet<String> = files.filter(|name| !["in1", "in2", "workDir"].contains(&&**name)).collect();
        match code {
            0 => assert_eq!(files.into_iter().collect::<Vec<_>>().join(" "), left, "{arguments}: {said}"),
            _ => assert!(said.trim_end().lines().last().unwrap_or_default().contains(left), "{arguments}: {said}"),
        }
    }
}

/// What a script prints in a job's folder, in which `wrap` runs the wrapper.
fn printed(script: &str) -> String {
    let (folder, script) =
        (tempfile::tempdir().unwrap(), format!("wrap() {{ python3 {WRAPPER} \"$@\" >&2; }}; {script}"));
    let output = Command::new("bash").args(["-ec", &script]).current_dir(folder.path()).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[needs(python)]
#[test]
fn a_merge_understands_the_format_or_makes_an_archive() {
    for (ending, write, read, merged) in [
        ("txt", "printf $n", "cat", "1\n2"),
        ("csv", r"printf 'x,y\n%s,0\n' $n", "cat", "x,y\n1,0\n2,0\n"),
        ("csv", "echo 7,0", "cat", "7,0\n7,0\n"),
        ("txt.gz", "echo $n | gzip", "zcat", "1\n2\n"),
        ("csv", "echo x$n,y", "tar -tf", "1.csv\n2.csv\n"),
        ("csv.gz", "echo x,y | gzip", "tar -tf", "1.csv.gz\n2.csv.gz\n"),
        ("json", "echo [$n]", "tar -xOf", "[1]\n[2]\n"),
        ("npz", r"printf '\0%s' $n", "tar -tf", "1.npz\n2.npz\n"),
    ] {
        let merge = format!("wrap --merge \"{{'m.{ending}': ['1.{ending}', '2.{ending}']}}\"");
        assert_eq!(
            printed(&format!("for n in 1 2; do {write} > $n.{ending}; done; {merge}; {read} m.{ending}")),
            merged
        );
    }
    let script = r#"echo 1 > a; echo 2 > b; wrap --merge "{'m': ['a', 'b']}" -j "sh -c 'cat \$2 \$3 > \$1'"; cat m"#;
    assert_eq!(printed(script), "1\n2\n");
}

#[needs(python)]
#[test]
fn an_output_is_whole_and_leads_nowhere_else() {
    let late = r#"wrap -o "{'out': 'u'}" -p 'exec 3> out; (sleep 0.5; echo late >&3) &'; cat u"#;
    assert_eq!(printed(late), "late\n");
    assert_eq!(printed(r#"echo > i.x; wrap -i i.x -o "{'*.x': 'u'}" -p 'touch own.x'; tar -tf u"#), "own.x\n");
    assert_eq!(printed(r#"wrap -o "{'x': 'v', 'out': 'u'}" -p 'echo real > x; ln -s x out'; cat u v"#), "real\nreal\n");
}

#[needs(python)]
#[test]
fn a_command_finds_what_pandas_wrapper_provides() {
    let list = "touch a b; wrap -i a,b --writeInputToTxt IN:list -p true; cat workDir/list";
    assert_eq!(printed(list), "a,b");
    let script = "echo 'echo $1' > run.sh; tar -czf s.tgz run.sh
        ATHENA_PROC_NUMBER=4 wrap -a s.tgz -p 'run.sh %25PROC_NUMBER > ../out'; cat out";
    assert_eq!(printed(script), "4\n");
}

#[needs(python)]
#[test]
fn athena_packages_are_set_up_for_commands_transformations_and_merges() {
    let script = r#"area=usr/Work/1.0/InstallArea/x86_64; mkdir -p $area; echo 'export MINE=yes' > $area/setup.sh
        tar -czf s.tgz usr; echo hits > a; echo pileup > b
        wrap -a s.tgz -r run --useAthenaPackages --useCMake -p 'echo $MINE ${TestArea##*/} > ../../out'
        wrap -a s.tgz --trf --useCMake -i "['a']" -m "['b']" -o "{'IROOT': [('AOD', 'u.AOD')]}" \
            -j 'cat a b > AOD; echo $MINE AOD > log.step'
        wrap -a s.tgz --useAthenaPackages --useCMake --merge "{'m': ['a', 'b']}" -j 'echo $MINE > %OUT'
        cat out u.AOD log.step m"#;
    assert_eq!(printed(script), "yes workDir\nhits\npileup\nyes u.AOD\nyes\n");
}

#[needs(python)]
#[test]
fn an_image_needs_only_a_shell() {
    // The stand-in for a container has no program but `cat`, and sees the job's directory under another path.
    let script = r#"mkdir job image; ln -s "$(command -v cat)" image; image=$PWD/image; cd job
        steps() {
            wrap --preprocess --requireImage "$@"; grep hidden __run_main_exec.sh || true; mv ../job ../srv
            env -i PATH="$image" /bin/sh __run_main_exec.sh || echo "failed with $?"
            mv ../srv ../job; wrap --postprocess --requireImage "$@"
        }
        echo one > a; echo '{"KEY": "$hidden"}' > panda_secrets.json
        steps -r sub -i a -o "{'out': 'u'}" --execWithRealFileNames -p 'cat %25IN >> out; echo $KEY >> out'
        steps --merge "{'m': ['u', 'a']}" -j "/bin/sh -c 'cat \$2 \$3 > \$1'"; cat m
        steps -p 'exit 7'"#;
    assert_eq!(printed(script), "one\n$hidden\none\nfailed with 7\n");
}

#[needs(python)]
#[test]
fn a_job_with_an_image_does_not_run_on_the_host() {
    let script = r#"unset APPTAINER_CONTAINER SINGULARITY_CONTAINER SHIFTER_RUNTIME
        job() { wrap --requireImage -p "echo $1 >> ../ran" || echo "$1: $?"; }; export -f job wrap
        job host; MOSO_IN_IMAGE=1 job declared
        export APPTAINER_CONTAINER=image.sif; job image
        echo 'job "container of the pilot"' > pilot.py; bash pilot.py; cat ran"#;
    assert_eq!(printed(script), "host: 42\ncontainer of the pilot: 42\ndeclared\nimage\n");
}

#[needs(python)]
#[test]
fn a_download_that_is_cut_short_is_repeated() {
    use std::io::{BufRead as _, BufReader, Write as _};
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    // Zeros are an empty archive.
    std::thread::spawn(move || {
        for bytes in [10, 1_024] {
            let mut stream = server.accept().unwrap().0;
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: 1024\r\n\r\n{}", "\0".repeat(bytes)).unwrap();
        }
    });
    assert!(
        printed(&format!("no_proxy=127.0.0.1 wrap --sourceURL http://{address} -a s.tar -p true 2>&1"))
            .contains("1014 bytes before the end")
    );
}
