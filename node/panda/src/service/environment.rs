//! Finds the wrapper and the queues for a task's software, container image and hardware.

use crate::job::body::{Body, Rules};
use crate::job::params::{Params, Reasons, TaskParams};
use crate::job::spec::Spec;
use crate::job::wrapper::placement::{self, Queue};
use crate::job::wrapper::{choice, container};
use crate::service::PandaService;
use moso_proto::Code;
use moso_queue::Fault;

/// Where and by which program the jobs of a task are run.
pub struct Environment {
    /// A queue or a pool.
    pub site: String,
    /// The URL of one of PanDA's own wrappers, if the task needs it.
    pub wrapper: Option<String>,
    /// Warnings for the task's owner.
    pub notes: Vec<String>,
}

impl PandaService {
    /// Sets the URL of the directory with PanDA's own wrappers. An empty one means that there is none.
    #[must_use]
    pub fn with_wrappers(mut self, url: &str) -> Self {
        self.wrappers = (!url.is_empty()).then(|| url.to_owned());
        self
    }

    /// `site`: the queue or pool that the task asks for.
    pub(crate) fn environment(
        &self,
        params: &Params,
        rules: Rules,
        site: String,
        reasons: &mut Reasons,
    ) -> Environment {
        let mut found = Environment { site, wrapper: None, notes: Vec::new() };
        if rules.is_released() {
            let warning = "until the cluster is fully upgraded, moso does not check that pilots start the container: \
                jobs may run directly on the host";
            found.notes.extend(container::has_image(params).then(|| warning.to_owned()));
            return found;
        }
        found.wrapper = choice::choose(&TaskParams::of(params), self.wrappers.as_deref(), reasons);
        match self.able_queues(params, &found.site, &mut found.notes) {
            Ok(site) => found.site = site,
            Err(why) => reasons.push(why),
        }
        found
    }

    /// The part of a pool that can run the jobs of a task.
    pub(crate) fn able_queues(&self, params: &Params, site: &str, notes: &mut Vec<String>) -> Result<String, String> {
        let view = self.view();
        let all: Vec<_> =
            view.queues().map(|queue| Queue { name: &queue.name, data: view.queue_data(&queue.name) }).collect();
        placement::narrow(params, site, &all, notes)
    }

    /// Keeps a job with an image from a pilot that would ignore the image. The job may have been moved since it was
    /// submitted, or its queue changed.
    pub(crate) fn check_container(&self, body: &Body, job: &Spec, queue: &str) -> Result<(), Fault> {
        if !container::has_image(job) {
            return Ok(());
        }
        let view = self.view();
        let rules = if let Body::Task(task) = body { task.rules } else { Rules::at_level(view.level()) };
        if rules.is_released() || container::is_supported(view.queue_data(queue)) {
            return Ok(());
        }
        let why = format!(
            "the job has a container image, but the container_type of queue {queue} has no entry for pilot: retry it \
             at a queue that starts containers"
        );
        Err(Fault::new(Code::Invalid, why))
    }
}
