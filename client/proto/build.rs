//! Compiles `proto/*.proto` without an installed protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    #[cfg(feature = "messages")]
    compile()?;
    Ok(())
}

#[cfg(feature = "messages")]
fn compile() -> Result<(), Box<dyn std::error::Error>> {
    let names = [
        "jobs",
        "tasks",
        "workers",
        "admin",
        "sites",
        "provision",
        "backup",
        "files",
        "login",
        "calls",
        "schedules",
        "output",
        "datasets",
    ];
    let files = protox::compile(names.map(|name| format!("{name}.proto")), ["proto"])?;
    let descriptors = std::path::Path::new(&std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(descriptors, protox::prost::Message::encode_to_vec(&files))?;
    let mut config = prost_build_driver::configure()
        .build_client(cfg!(feature = "client"))
        .build_server(cfg!(feature = "server"))
        .build_transport(cfg!(feature = "client"))
        .codec_path("crate::codec::Bounded")
        .btree_map(".moso.v1.LeaseRequest")
        .btree_map(".moso.v1.Lease")
        .btree_map(".moso.v1.WorkerStatus")
        .bytes(".moso.v1");
    for view in [
        "Needs",
        "JobView",
        "JobProgress",
        "Attempt",
        "JobList",
        "TaskView",
        "TaskList",
        "StateCount",
        "StepView",
        "StatusChange",
        "ErrorPair",
        "Explanation",
        "Gate",
        "ActReply",
        "AgainReply",
        "ActRefusal",
        "SubmitReply",
        "Object",
        "ObjectList",
        "AuditEntry",
        "AuditList",
        "FileView",
        "FileList",
        "LiveCount",
        "Notice",
        "NotifyReply",
        "CountReply",
        "WorkerView",
        "WorkerList",
        "WorkerStatus",
        "Allocation",
        "BatchJob",
        "Consequence",
    ] {
        config = config.type_attribute(format!(".moso.v1.{view}"), "#[derive(serde::Serialize)]");
    }
    config = config.type_attribute(".moso.v1.Resources", "#[derive(serde::Serialize, serde::Deserialize)]");
    config.compile_fds(files)?;
    Ok(())
}
