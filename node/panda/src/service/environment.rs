//! Finds the wrapper and the queues for a task's software, container image and hardware.

use crate::http::reply::Refusal;
use crate::job::body::{Body, Rules, TaskBody};
use crate::job::params::{self, Params, Reasons, TaskParams};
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

    /// Chooses the wrapper for a task's new parameters, and returns the queues to which the task must move. It stays
    /// where it was reassigned, unless the parameters name other sites or requirements.
    pub(crate) fn change_environment(&self, old: &TaskBody, new: &mut TaskBody) -> Result<Option<String>, Refusal> {
        let (view, was, asked) = (self.view(), TaskParams::of(&old.params), TaskParams::of(&new.params));
        let mut site = params::changed_queue(&view, &was, &asked).map_err(Refusal::new)?;
        if new.rules.is_released() {
            return Ok(site);
        }
        let mut reasons = Reasons::default();
        new.wrapper = choice::choose(&asked, self.wrappers.as_deref(), &mut reasons);
        reasons.finish()?;
        if was.architecture != asked.architecture
            || container::has_image(&old.params) != container::has_image(&new.params)
        {
            site = Some(params::queue_in(&view, &asked).map_err(Refusal::new)?);
        }
        site.map(|site| self.able_queues(&new.params, &site, &mut Vec::new())).transpose().map_err(Refusal::new)
    }

    /// The part of `site` to which a task can be reassigned.
    pub(crate) fn reassignable(&self, body: Option<TaskBody>, site: String) -> Result<String, Refusal> {
        let Some(mut body) = body.filter(|body| !body.rules.is_released()) else { return Ok(site) };
        body.params.insert("site".into(), site.as_str().into());
        self.able_queues(&body.params, &site, &mut Vec::new()).map_err(Refusal::new)
    }

    /// The part of a pool that can run the jobs of a task.
    fn able_queues(&self, params: &Params, site: &str, notes: &mut Vec<String>) -> Result<String, String> {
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
