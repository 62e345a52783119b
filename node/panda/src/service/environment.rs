//! Finds the wrapper and the queues for a task's software, container image and hardware.

use crate::http::reply::Refusal;
use crate::job::body::{Body, TaskBody};
use crate::job::build;
use crate::job::params::{self, Params, Reasons, TaskParams};
use crate::job::spec::Spec;
use crate::job::wrapper::placement::{self, Queue};
use crate::job::wrapper::{self, choice, container};
use crate::service::PandaService;
use moso_proto::Code;
use moso_queue::Fault;

/// Where and by which program the jobs of a task are run.
pub struct Environment {
    /// A queue or a pool.
    pub site: String,
    /// The URL of one of PanDA's own wrappers, if the task needs it.
    pub wrapper: Option<String>,
    /// The processor type for which the task compiles its library.
    pub processor: Option<String>,
    pub site_needs: Vec<String>,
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
    pub(crate) fn environment(&self, params: &Params, site: String, reasons: &mut Reasons) -> Environment {
        let mut found = Environment { site, wrapper: None, processor: None, notes: Vec::new(), site_needs: Vec::new() };
        found.wrapper = choice::choose(&TaskParams::of(params), self.wrappers.as_deref(), reasons);
        match self.able_queues(params, &found.site, &mut found.processor, Some(&mut found.site_needs), &mut found.notes)
        {
            Ok(site) => found.site = site,
            Err(why) => reasons.push(why),
        }
        found
    }

    /// Chooses the wrapper for a task's new parameters, and returns the queues to which the task must move. It stays
    /// where it was reassigned, unless the parameters name other sites or requirements. If it `is_unbuilt`, these may
    /// have another processor type.
    pub(crate) fn change_environment(
        &self,
        old: &TaskBody,
        new: &mut TaskBody,
        is_unbuilt: bool,
    ) -> Result<Option<String>, Refusal> {
        let (view, was, asked) = (self.view(), TaskParams::of(&old.params), TaskParams::of(&new.params));
        let mut site = params::changed_queue(&view, &was, &asked).map_err(Refusal::new)?;
        if new.facts().runs_anywhere {
            return Ok(site);
        }
        let mut reasons = Reasons::default();
        new.wrapper = choice::choose(&asked, self.wrappers.as_deref(), &mut reasons);
        reasons.finish()?;
        if was.architecture != asked.architecture
            || container::has_image(&old.params) != container::has_image(&new.params)
            || (build::compiles(&new.params) && !build::compiles(&old.params))
        {
            site = Some(params::queue_in(&view, &asked).map_err(Refusal::new)?);
        }
        if is_unbuilt && site.is_some() {
            new.processor = None;
        }
        let tags = new.foreign.is_none().then_some(&mut new.site_needs);
        site.map(|site| self.able_queues(&new.params, &site, &mut new.processor, tags, &mut Vec::new()))
            .transpose()
            .map_err(Refusal::new)
    }

    /// The part of `site` to which a task can be reassigned.
    pub(crate) fn reassignable(&self, body: Option<TaskBody>, site: String) -> Result<String, Refusal> {
        let Some(mut body) = body.filter(|body| !body.facts().runs_anywhere) else { return Ok(site) };
        body.params.insert("site".into(), site.as_str().into());
        self.able_queues(&body.params, &site, &mut body.processor, None, &mut Vec::new()).map_err(Refusal::new)
    }

    /// The part of a pool that can run the jobs of a task.
    fn able_queues(
        &self,
        params: &Params,
        site: &str,
        processor: &mut Option<String>,
        tags: Option<&mut Vec<String>>,
        notes: &mut Vec<String>,
    ) -> Result<String, String> {
        let view = self.view();
        let all: Vec<_> =
            view.queues().map(|queue| Queue { name: &queue.name, data: view.queue_data(&queue.name) }).collect();
        placement::narrow(params, site, &all, processor, tags, notes)
    }

    /// Keeps a leased job from running outside its image.
    pub(crate) fn guard_image(&self, body: &Body, job: &mut Spec, queue: &str) -> Result<(), Fault> {
        let view = self.view();
        let queue = Queue { name: queue, data: view.queue_data(queue) };
        wrapper::guard_image(job, body, queue).map_err(|why| Fault::new(Code::Invalid, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn a_retry_can_change_the_processor_type_only_if_nothing_was_built() {
        let api = crate::fake::Api::of(Default::default());
        let params = Params::from_iter([("buildSpec".to_owned(), json!({"jobParameters": "--bexec make"}))]);
        let old = TaskBody { params, processor: Some("aarch64".into()), ..TaskBody::default() };
        for (architecture, is_unbuilt, is_kept) in
            [("#x86_64", true, false), ("#x86_64", false, true), ("", true, true)]
        {
            let mut new = old.clone();
            new.params.insert("architecture".into(), architecture.into());
            let changed = api.service.change_environment(&old, &mut new, is_unbuilt);
            assert!(is_kept || changed.is_ok());
            assert_eq!(new.processor == old.processor, is_kept, "{architecture} {is_unbuilt}");
        }
    }
}
