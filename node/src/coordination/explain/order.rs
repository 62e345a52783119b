//! Explains a wait behind jobs of a higher priority or rank.

use crate::coordination::dispatch::Dispatcher;
use crate::coordination::successors;
use crate::local_shards::calls::GetTask;
use moso_proto::step::Role;
use moso_proto::v1::JobView;
use moso_queue::ClassKey;
use moso_queue::dispatch::usage::Claimant;
use moso_queue::records::plan::Rank;

/// `None`: only the turns of shares, users and tasks decide when this ready job starts.
pub async fn passed_by(job: &JobView, dispatcher: &Dispatcher) -> Option<String> {
    let facts = dispatcher.node_state().facts();
    let (queue, share) = (facts.meta.queue(&job.queue)?.id, facts.meta.share(&job.share)?.id);
    let own = Claimant::of(&ClassKey { share, owner: job.owner.as_str().into(), ..ClassKey::default() });
    let (mut priority, mut best) = (job.priority, None);
    dispatcher.each_hint(queue, &facts, |_, _, hint| {
        for class in hint.classes.iter().filter(|class| class.claimant.share == share) {
            priority = priority.max(class.priority);
            if (class.claimant, class.priority) == (own, job.priority) {
                best = best.max(Some(Rank::of_due(class.due_ms, facts.wall_ms).get()));
            }
        }
    });
    if priority > job.priority {
        return Some(format!(
            "it is ready, but its priority is {}, and jobs with priority {priority} start first, whoever owns them. To \
             order only your own tasks, use `moso task change --rank`",
            job.priority
        ));
    }
    let (best, (shard, task)) = (best?, successors::locate(job.task_id));
    let is_work = Role::named(&job.step) == Some(Role::Work);
    let rank = if is_work { dispatcher.router().query(shard, &GetTask { seq: task }).await.ok()?.rank } else { 0 };
    (best > rank)
        .then(|| format!("it is ready, but its rank is {rank}, and its owner's jobs with rank {best} start first"))
}
