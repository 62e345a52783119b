//! Finds the GPUs, and gives each job its own.

use crate::process::Process;
use moso_client::Command;
use rustix::fs::Access;
use std::collections::BTreeSet;
use std::fs::{read_dir, read_to_string};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

const CUDA: &str = "CUDA_VISIBLE_DEVICES";
const ROCR: &str = "ROCR_VISIBLE_DEVICES";
const HIP: &str = "HIP_VISIBLE_DEVICES";
/// With AMD's driver, these and [`CUDA`] choose among the devices that [`ROCR`] leaves.
const OTHERS: [&str; 2] = [HIP, "GPU_DEVICE_ORDINAL"];
const INTEL: &str = "ZE_AFFINITY_MASK";
/// An empty [`INTEL`] mask shows all devices, so a job without GPUs gets an index that does not exist.
const INTEL_NONE: &str = "10000";
/// The first use of NVIDIA's driver initialises every GPU, which can take seconds for each.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(60);

/// The devices in a list such as `0,1`. As for CUDA, it ends at a word that stands for none.
pub fn list(text: &str) -> Vec<String> {
    let ids =
        text.split(',').map(str::trim).take_while(|id| !matches!(*id, "" | "-1" | "NoDevFiles" | "none" | "void"));
    let mut seen = BTreeSet::new();
    ids.filter(|id| seen.insert(*id)).map(str::to_owned).collect()
}

/// The devices to which the environment limits this process. `None`: it sets no limit.
pub fn named(variable: &dyn Fn(&str) -> Option<String>) -> Option<Vec<String>> {
    let of = |name| variable(name).map(|text| list(&text));
    match is_amd(variable) {
        true => chosen(of(ROCR), of(HIP).or_else(|| of(CUDA))),
        false => of(CUDA).or_else(|| of(ROCR)).or_else(|| of(INTEL).filter(|_| !Path::new("/dev/nvidiactl").exists())),
    }
}

/// The devices at these positions among those that are `left`. Slurm sets both lists to the same devices.
fn chosen(left: Option<Vec<String>>, positions: Option<Vec<String>>) -> Option<Vec<String>> {
    match (left, positions) {
        (Some(left), Some(positions)) if left != positions => {
            Some(positions.iter().map_while(|at| left.get(at.parse::<usize>().ok()?).cloned()).collect())
        }
        (left, positions) => left.or(positions),
    }
}

fn is_amd(variable: &dyn Fn(&str) -> Option<String>) -> bool {
    let is_named = variable(HIP).is_some() || variable(ROCR).is_some() && variable(CUDA).is_none();
    !Path::new("/dev/nvidiactl").exists() && (Path::new("/dev/kfd").exists() || is_named)
}

/// The devices that this process may use.
pub async fn find() -> Vec<String> {
    let limited = named(&|name| std::env::var(name).ok());
    match limited {
        Some(devices) => devices,
        None => ask_nvidia_smi().await.filter(|ids| !ids.is_empty()).unwrap_or_else(|| installed(Path::new("/"))),
    }
}

/// `nvidia-smi` knows about MIG instances. It also creates the device files, which may not exist yet after a boot.
async fn ask_nvidia_smi() -> Option<Vec<String>> {
    // The list can be longer than the output that is kept of a process.
    let (command, output) = (Command::new(["nvidia-smi", "-L"]), tempfile::NamedTempFile::new().ok()?);
    let process = Process::new(&command).prints_to(Some(output.as_file()), None).wall_time(DRIVER_TIMEOUT);
    process.run(std::future::pending()).await.ok().filter(|ended| ended.exit_code == 0)?;
    Some(nvidia_devices(&read_to_string(output.path()).ok()?))
}

/// The UUIDs in the output of `nvidia-smi -L`. A GPU is replaced by the MIG instances listed below it.
fn nvidia_devices(output: &str) -> Vec<String> {
    let mut ids: Vec<String> = Vec::new();
    for id in output.lines().filter_map(|line| line.trim().rsplit_once("(UUID: ")?.1.strip_suffix(')')) {
        ids.pop_if(|last| id.starts_with("MIG-") && last.starts_with("GPU-"));
        ids.push(id.to_owned());
    }
    ids
}

/// What the kernel's drivers list. NVIDIA's devices are named by their UUIDs, because CUDA numbers them in an order of
/// its own.
fn installed(root: &Path) -> Vec<String> {
    let texts = |folder: &str, file: &str| {
        let entries = read_dir(root.join(folder)).into_iter().flatten().flatten();
        let paths: BTreeSet<_> = entries.map(|entry| entry.path().join(file)).collect();
        paths.into_iter().filter_map(|path| read_to_string(path).ok())
    };
    let field = |text: &str, name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()));
    // A container sees the whole list, but has only its own devices.
    let may_use = |device: String| {
        let access = rustix::fs::access(root.join("dev").join(&device), Access::WRITE_OK);
        let warn = |error: &rustix::io::Errno| {
            tracing::warn!(
                "the GPU /dev/{device} will not be used: {error}. To use it, make sure that the file exists and that \
                 the worker's account is in its group, then restart the worker"
            );
        };
        access.inspect_err(warn).is_ok()
    };
    let nvidia = texts("proc/driver/nvidia/gpus", "information")
        .filter(|text| field(text, "Device Minor:").is_some_and(|minor| may_use(format!("nvidia{minor}"))));
    let (unread, nvidia): (Vec<String>, Vec<String>) =
        nvidia.filter_map(|text| field(&text, "GPU UUID:")).partition(|id| id.contains('?'));
    if !unread.is_empty() {
        tracing::warn!(
            "{} GPUs will not be used because the driver cannot access them: see `nvidia-smi`",
            unread.len()
        );
    }
    // Nodes with the minor number 0 are CPUs.
    let amd = texts("sys/class/kfd/kfd/topology/nodes", "properties").filter(|text| {
        field(text, "drm_render_minor ").is_some_and(|minor| minor != "0" && may_use(format!("dri/renderD{minor}")))
    });
    if nvidia.is_empty() { (0..amd.count()).map(|at| at.to_string()).collect() } else { nvidia }
}

fn is_instance(id: &str) -> bool {
    id.starts_with("MIG-")
}

/// The most GPUs that one job can get. A CUDA process sees only one MIG instance, so instances are never combined.
pub fn whole_cards(ids: &[String]) -> u32 {
    ids.iter().filter(|id| !is_instance(id)).count() as u32
}

/// The GPUs of a worker.
pub struct Gpus {
    ids: Vec<String>,
    is_amd: bool,
    /// Whether jobs would inherit an [`INTEL`] mask.
    has_intel_mask: bool,
    /// Positions in `ids`.
    free: Mutex<BTreeSet<usize>>,
}

/// The GPUs of a job, free again when dropped.
pub struct Taken<'a> {
    all: &'a Gpus,
    own: Vec<usize>,
}

impl Gpus {
    pub fn new(ids: Vec<String>) -> Gpus {
        let is_amd = is_amd(&|name| std::env::var(name).ok());
        Gpus {
            free: Mutex::new((0..ids.len()).collect()),
            ids,
            is_amd,
            has_intel_mask: std::env::var_os(INTEL).is_some(),
        }
    }

    /// `None`: too few are free.
    pub fn take(&self, count: u32) -> Option<Taken<'_>> {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let is_whole = |at: &usize| !is_instance(&self.ids[*at]);
        let mut own: Vec<_> = free.iter().copied().filter(|at| count == 1 || is_whole(at)).collect();
        // Whole cards are kept for the jobs that need several GPUs.
        own.sort_by_key(is_whole);
        let own = own.get(..count as usize)?.to_vec();
        free.retain(|at| !own.contains(at));
        Some(Taken { all: self, own })
    }
}

impl Taken<'_> {
    /// The positions of the devices among all of the worker's.
    pub fn devices(&self) -> &[usize] {
        &self.own
    }

    /// The variables that show a job its own devices, and no others.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        if self.all.ids.is_empty() {
            return Vec::new();
        }
        let ids = self.own.iter().map(|at| &*self.all.ids[*at]).collect::<Vec<_>>().join(",");
        let (first, second) = if self.all.is_amd { (ROCR, CUDA) } else { (CUDA, ROCR) };
        let positions = || (0..self.own.len()).map(|at| at.to_string()).collect::<Vec<_>>().join(",");
        let inherited = OTHERS.into_iter().chain([second]).filter(|name| std::env::var_os(name).is_some());
        let mut all: Vec<_> =
            inherited.map(|name| (name, if self.all.is_amd { positions() } else { ids.clone() })).collect();
        if self.all.has_intel_mask {
            all.push((INTEL, if ids.is_empty() { INTEL_NONE.to_owned() } else { ids.clone() }));
        }
        all.push((first, ids));
        all
    }

    /// Apptainer's option that brings the driver into a container. `None`: the job has no GPU.
    pub fn container_option(&self) -> Option<&'static str> {
        (!self.own.is_empty()).then_some(if self.all.is_amd { "--rocm" } else { "--nv" })
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.all.free.lock().unwrap_or_else(PoisonError::into_inner).extend(&self.own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_belongs_to_one_job_at_a_time() {
        let gpus = Gpus { is_amd: false, ..Gpus::new(list("3, GPU-a,3,7,-1,9")) };
        let seen = |taken: &Taken<'_>| taken.variables().pop().unwrap();
        let (two, one, none) = (gpus.take(2).unwrap(), gpus.take(1).unwrap(), gpus.take(0).unwrap());
        assert_eq!([&two, &one, &none].map(seen), [(CUDA, "3,GPU-a".into()), (CUDA, "7".into()), (CUDA, "".into())]);
        assert!(gpus.take(1).is_none());
        drop(two);
        assert_eq!(seen(&gpus.take(1).unwrap()).1, "3");
    }

    #[test]
    fn amds_lists_choose_among_each_other() {
        let of = |left: Option<&str>, positions: Option<&str>| chosen(left.map(list), positions.map(list)).unwrap();
        assert_eq!(
            [of(Some("4,5"), Some("1")), of(Some("5"), Some("5")), of(None, Some("5")), of(Some("5"), None)],
            [["5"]; 4]
        );
    }

    #[test]
    fn only_devices_that_can_be_opened_are_found() {
        let with = |files: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            for (file, text) in files {
                std::fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
                std::fs::write(root.path().join(file), text).unwrap();
            }
            installed(root.path())
        };
        let nvidia = [
            ("proc/driver/nvidia/gpus/0000:01:00.0/information", "GPU UUID: \t GPU-a\nDevice Minor: \t 0\n"),
            ("proc/driver/nvidia/gpus/0000:02:00.0/information", "GPU UUID: \t GPU-b\nDevice Minor: \t 1\n"),
            ("proc/driver/nvidia/gpus/0000:03:00.0/information", "GPU UUID: \t GPU-??\nDevice Minor: \t 2\n"),
            ("dev/nvidia1", ""),
            ("dev/nvidia2", ""),
        ];
        assert_eq!(with(&nvidia), ["GPU-b"]);
        let amd = [
            ("sys/class/kfd/kfd/topology/nodes/0/properties", "drm_render_minor 0\n"),
            ("sys/class/kfd/kfd/topology/nodes/1/properties", "drm_render_minor 128\n"),
            ("dev/dri/renderD128", ""),
        ];
        assert_eq!(with(&amd), ["0"]);
    }

    #[test]
    fn an_inherited_intel_mask_is_narrowed() {
        let gpus = Gpus { has_intel_mask: true, ..Gpus::new(list("2,3")) };
        for (count, mask) in [(1, "2"), (0, INTEL_NONE)] {
            assert!(gpus.take(count).unwrap().variables().contains(&(INTEL, mask.to_owned())));
        }
    }

    #[test]
    fn mig_instances_replace_their_gpu() {
        let output = "GPU 0: Tesla T4 (UUID: GPU-a)
            GPU 1: NVIDIA A100 (UUID: GPU-b)
              MIG 1g.5gb      Device  0: (UUID: MIG-c)
              MIG 1g.5gb      Device  1: (UUID: MIG-d)
            GPU 2: NVIDIA A100 (UUID: GPU-e)";
        assert_eq!(nvidia_devices(output), ["GPU-a", "MIG-c", "MIG-d", "GPU-e"]);
        assert!(nvidia_devices("No devices found.").is_empty());
    }

    #[test]
    fn jobs_with_several_gpus_get_only_whole_cards() {
        let gpus = Gpus::new(list("GPU-0,MIG-1,MIG-2,MIG-3,GPU-4"));
        let [single, pair] = [1, 2].map(|count| gpus.take(count).unwrap());
        assert_eq!((single.devices(), pair.devices()), (&[1][..], &[0, 4][..]));
        assert!(gpus.take(2).is_none() && gpus.take(1).is_some());
    }
}
