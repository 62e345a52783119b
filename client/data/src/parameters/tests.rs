use super::*;

/// The names, and then each row, with `|` between the cells.
fn shown(table: Result<Parameters>) -> String {
    let table = match table {
        Ok(table) => table,
        Err(error) => return error.to_string(),
    };
    let rows = (0..table.len()).map(|index| table.values(index).collect::<Vec<_>>().join("|"));
    [table.names.join("|")].into_iter().chain(rows).collect::<Vec<_>>().join(" / ")
}

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    for text in [
        "name,rate\n\"a, b\",007\nc,1e-3",
        "name;rate\r\na, b;007\r\nc;1e-3\r\n",
        "name\trate\na, b\t007\nc\t1e-3\n",
        "sep=|\nname|rate\na, b|007\nc|1e-3\n",
        "\"name\",\"rate\"\n\"a, b\",\"007\"\n\"c\",\"1e-3\"\n",
        "\n;;\nname;rate;;\na, b;007;;\n;;;\n\nc;1e-3;;\n;;;\n",
        "sep=\\t\nname\trate\na, b\t007\nc\t1e-3\n",
        ",name,rate\n0,\"a, b\",007\n1,c,1e-3\n",
        "name;rate\ra, b;007\rc;1e-3\n",
        "name ; rate\n a, b ; \"007\"\nc ; 1e-3 \n",
    ] {
        assert_eq!(shown(Parameters::from_csv(text)), "name|rate / a, b|007 / c|1e-3", "{text:?}");
    }
}

#[test]
fn values_stay_as_they_are() {
    let of = |text| shown(Parameters::from_csv(text));
    assert_eq!(of("a,b\n\" x \",\"say \"\"hi\"\"\nagain\"\n5\" disk,\n"), "a|b /  x |say \"hi\"\nagain / 5\" disk|");
    assert_eq!(of("Größe (m);x-y\n0,5;-1\n"), "Größe_m|x_y / 0,5|-1");
    assert_eq!(of("sample;mass, GeV\ntt;172\n"), "sample|mass_GeV / tt|172");
    assert_eq!(of("depth\nNone\n5\n10\n"), "depth / None / 5 / 10");
    assert_eq!(of("a,b\r1,x\r2,\"y\nz\"\r3,w"), "a|b / 1|x / 2|y\nz / 3|w");
    assert_eq!(of("op\nsum\nmean\n"), "op / sum / mean");
    assert_eq!(of("# mass,width\n1,2\n"), "mass|width / 1|2");
    assert_eq!(of("a,b,\n1,2,a note\n"), "a|b / 1|2");
    assert_eq!(of("top mass\n172,5\n173,5\n"), "top_mass / 172,5 / 173,5");
    assert_eq!(of("one\na b\n\"c,d\"\n"), "one / a b / c,d");
    assert_eq!(shown(Parameters::from_lines(" a  b\n\n \n#c\n")), "line /  a  b / #c");
}

#[test]
fn a_table_that_cannot_be_trusted_is_refused_with_its_line() {
    for (text, why) in [
        ("a,b\n1,2\n\n3,4,5\n", "line 4: the row has 3 cells"),
        ("a,b\n1,2\n3\n", "line 3: the row has 1 cells"),
        ("a,b\n1,\"2\n3,4\n", "line 2: a quotation mark"),
        ("a,b\n1,\"2\n3,\"4\"\n", "line 2: a quotation mark"),
        ("a,b\n1,\"2", "line 2: a quotation mark"),
        ("a, b, c\n1, \"x, y\"\n", "line 2: there is a space"),
        ("a,b\n1,5,\n", "line 2: the row has 3 cells"),
        ("1,2\n3,4\n", "must contain the column names"),
        ("a b,a-b\n1,2\n", "already uses the placeholder {a_b}"),
        ("a,b\n", "no job"),
        ("\n", "empty"),
    ] {
        let refusal = shown(Parameters::from_csv(text));
        assert!(refusal.contains(why), "{text:?}: {refusal}");
    }
    assert!(
        shown(Parameters::from_lines(&format!("a\n{}", "x".repeat(70_000)))).starts_with("line 2: a job has 70000")
    );
}

#[test]
fn an_ambiguous_table_is_refused_and_the_remedy_keeps_every_row() {
    for (text, why, rows) in [
        ("decay mode\nee;mm\ntt;ee\n", "line 1: this may be a title", 2),
        ("author\nSmith, John\nDoe, Jane\n", "line 1: this may be a title", 2),
        ("Runs of May;\n;\nname;rate\na;1\n", "line 1: this may be a title", 2),
        ("# by hand, in May\nname,rate\na,1\n", "line 1: this may be a comment", 2),
        ("Masses\nmass\n1\n2\n", "line 2: \"mass\" stands above", 3),
        ("name,mass\n,GeV\na,1\nb,2\n", "line 2: \"GeV\" stands above", 3),
        ("x,y\ny,z\nx,y\nx,z\n", "line 3: this row repeats the header", 3),
        ("\"x\"\t\"y\"\n1\t2\n\"X\"\t\"Y\"\n", "line 3: this row repeats the header", 2),
        ("name,n\na,1\n#b,2\n", "line 3: this may be a comment", 2),
        ("name;n\na;1\n\nTotal:;1\n", "line 4: this may be a row of totals", 2),
        (",a,b\n0,1,2\n1,,\n", "line 3: this row has values only", 2),
        ("mass, GeV;width, MeV\n172,5;1,3\n", "line 1: the header has several separators", 1),
    ] {
        let refusal = shown(Parameters::from_csv(text));
        assert!(refusal.starts_with(why), "{text:?}: {refusal}");
        let remedy = refusal.split('`').nth(1).unwrap();
        assert_eq!(Parameters::from_csv(&format!("{remedy}\n{text}")).unwrap().len(), rows, "{text:?}");
    }
}

#[test]
fn json_keeps_the_spelling_of_numbers() {
    let of = |text| shown(Parameters::from_json(text));
    let table = "b|a / 1.0|x\"ü / 123456789012345678901234| / [1, 2]|true";
    assert_eq!(
        of(r#"[{"b": 1.0, "a": "x\"\u00fc"}, {"a": null, "b": 123456789012345678901234}, {"b": [1, 2], "a": true}]"#),
        table
    );
    assert_eq!(
        (of("{\"a\": 1}\n\n{\"a\": 2}\n"), of("[1e-3, \"x\"]")),
        ("a / 1 / 2".into(), "value / 1e-3 / x".into())
    );
    for (text, why) in [
        (r#"[{"a": 1}, {"b": 2}]"#, "entry 2: this object's keys"),
        (r#"[{"a": 1}, {"a": 2, "a": 3}]"#, "entry 2: this object's keys"),
        (r#"{"a": [1, 2]}"#, "an object for each job"),
        ("[1,\n2,]", "line 2"),
        ("[1, NaN]", "as in \"NaN\""),
        ("// masses\n[1]", "no comments"),
        (r#"["\u0000"]"#, "NUL"),
        ("[]", "no job"),
    ] {
        assert!(of(text).contains(why), "{text}: {}", of(text));
    }
}

#[test]
fn a_range_includes_its_end() {
    let of = |text| shown(Parameters::from_range(text));
    assert_eq!(of("1-11:5,0, 20-21"), "index / 1 / 6 / 11 / 0 / 20 / 21");
    assert_eq!((of("08-10"), of("1-2:9")), ("index / 08 / 09 / 10".into(), "index / 1".into()));
    for (text, why) in [
        ("5-1", "ascending order"),
        ("1-5:0", "above 0"),
        ("1:5", "FIRST-LAST"),
        ("1-5,5", "5 twice"),
        ("1-5%2", "max_running"),
        ("1-", "non-negative integer"),
        ("0-18446744073709551615", "10000000 jobs"),
    ] {
        assert!(of(text).contains(why), "{text}: {}", of(text));
    }
}

#[test]
fn letter_case_matters_only_between_two_columns() {
    let row = Parameters::from_csv("Rate,ab,AB,ü\n1,2,3,4\n").unwrap().row(0);
    assert_eq!(["rate", "ab", "AB", "Ab"].map(|word| value(&row, word)), [Some("1"), Some("2"), Some("3"), None]);
    assert_eq!([0, 3].map(|at| variable(&row, at)), ["MOSO_PARAM_Rate", "MOSO_PARAM_4"]);
}
