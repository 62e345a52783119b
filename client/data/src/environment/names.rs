//! Classifies environment variables by name. Each list holds patterns, which may start or end with `*`.

const MACHINE_SPECIFIC: [&str; 7] = [
    // The machine and its network.
    "TMPDIR TMP TEMP TEMPDIR HOST HOSTNAME HOSTTYPE MACHTYPE OSTYPE http_proxy https_proxy ftp_proxy all_proxy no_proxy \
     HTTP_PROXY HTTPS_PROXY FTP_PROXY ALL_PROXY NO_PROXY APPTAINER_* SINGULARITY_* KUBERNETES_*",
    // Thread counts and CPU binding.
    "*_NUM_THREADS *_MAX_THREADS VECLIB_MAXIMUM_THREADS OMP_THREAD_LIMIT OMP_PLACES GOMP_CPU_AFFINITY KMP_AFFINITY \
     GOMAXPROCS PYTHON_CPU_COUNT JULIA_CPU_THREADS CUBACORES TF_LOOP_PARALLEL_ITERATIONS",
    // GPUs.
    "*_VISIBLE_DEVICES CUDA_DEVICE_ORDER CUDA_MPS_* GPU_DEVICE_ORDINAL ZE_AFFINITY_MASK NVIDIA_DRIVER_CAPABILITIES",
    // Allocations of batch systems and MPI launchers.
    "SLURM_* SLURMD_* SRUN_* _CONDOR_* BATCH_SYSTEM PBS_* LSB_* SGE_* NSLOTS NCPUS FLUX_JOB_* FLUX_URI PMI_* PMIX_* \
     OMPI_COMM_WORLD_*",
    // The login session.
    "SSH_* DISPLAY WAYLAND_DISPLAY XAUTHORITY DBUS_* XDG_RUNTIME_DIR XDG_SESSION_* XDG_SEAT XDG_VTNR SESSION_MANAGER \
     KRB5CCNAME GPG_AGENT_INFO GPG_TTY GNOME_* SUDO_* MAIL INVOCATION_ID JOURNAL_STREAM NOTIFY_SOCKET",
    // The terminal, editor or notebook.
    "TERM TERMCAP TERM_PROGRAM* TERM_SESSION_ID COLORTERM COLUMNS LINES LS_COLORS TMUX TMUX_* STY WINDOWID VSCODE_* \
     JPY_* JUPYTERHUB_*",
    // The state of the shell.
    "_ PWD OLDPWD SHLVL PS1 PS2 PROMPT_COMMAND",
];

/// direnv, mise and shadowenv keep encoded copies of the variables that they have set, including secrets.
const SNAPSHOTS: &str = "DIRENV_* __MISE_DIFF __MISE_SESSION __shadowenv_data";

/// Jobs inherit these, but terminals, prompts, desktops and CI systems give them a new value in each session.
const SESSION: &str = "*_SESSION *_SESSION_ID *_SESSION_KEY *SESSIONID *_WINDOW_ID *_PID *_SOCK *_SOCKET *_TTY *_SHLVL \
    KITTY_* ALACRITTY_* WEZTERM_* KONSOLE_* ITERM_* GHOSTTY_* TERMINATOR_* TILIX_* VTE_* WT_* WARP_* ZELLIJ* BYOBU_* \
    WINDOW WINDOWPATH COLORFGBG LC_TERMINAL* TERMINFO* INSIDE_EMACS NVIM GIT_ASKPASS ATUIN_* STARSHIP_* MCFLY_* P9K_* \
    _P9K_* POSH_* HIST* WSL_INTEROP WSLENV XPC_* __CF* LaunchInstanceID DESKTOP_* XDG_ACTIVATION_TOKEN GIO_LAUNCHED_* \
    MANAGERPID* MEMORY_PRESSURE_* MOTD_SHOWN SELINUX_* __LMOD_* __MODULES_* _ModuleTable* PYTEST_CURRENT_TEST \
    GITHUB_* RUNNER_* CI_*";

const SOFTWARE: &str = "PATH *LIBRARY_PATH *PREFIX_PATH *INCLUDE_PATH PKG_CONFIG_PATH CPATH CLASSPATH MANPATH *HOME \
    LD_* PYTHONPATH PYTHONUSERBASE VIRTUAL_ENV* CONDA_* _CONDA_* MAMBA_* PERL5LIB R_LIBS* JULIA_DEPOT_PATH \
    JULIA_LOAD_PATH ROOTSYS CC CXX FC SSL_CERT_* SHELL BASH_ENV ENV BASH_FUNC_* MODULEPATH LOADEDMODULES LMOD_*";

/// Whether a variable describes a machine, an allocation or a login session. A job gets its worker's value of such a
/// variable, never its submitter's.
pub fn is_machine_specific(name: &str) -> bool {
    MACHINE_SPECIFIC.iter().any(|patterns| matches(patterns, name))
}

/// Whether a variable holds copies of others. A job gets neither its submitter's nor its worker's.
pub(super) fn is_snapshot(name: &str) -> bool {
    matches(SNAPSHOTS, name)
}

/// Whether a variable tells one session from the next, and has no bearing on results.
pub(super) fn describes_session(name: &str) -> bool {
    matches(SESSION, name)
}

/// Whether a variable says where programs and libraries are installed.
pub(super) fn selects_software(name: &str) -> bool {
    matches(SOFTWARE, name)
}

pub(super) fn matches(patterns: &str, name: &str) -> bool {
    patterns.split(' ').any(|pattern| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        _ => name == pattern,
    })
}
