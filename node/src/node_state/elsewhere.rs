//! Decides where a job runs next after it failed at a queue that it should now avoid.

use crate::node_state::NodeState;
use crate::node_state::offers::offer_at;
use moso_queue::ClassKey;
use moso_queue::filter::WorkerOffer;
use moso_queue::meta::QueueEntry;

impl NodeState {
    /// Whether workers of this queue leave jobs of this class to other queues.
    pub fn leaves(&self, class: &ClassKey, queue: u32) -> bool {
        class.avoid == queue && self.has_another(class)
    }

    /// Whether a job can run at a queue other than the one that it avoids: that queue is open, its settings suit the
    /// job, and its workers have recently asked for work. Otherwise no worker would ever take the job.
    pub fn has_another(&self, class: &ClassKey) -> bool {
        let (meta, served, now_ms) = (self.meta.load(), self.served.load(), self.clock.wall_ms());
        let takes = |queue: &QueueEntry| {
            let offer = offer_at(queue, WorkerOffer::declared(&queue.queue, class), now_ms);
            queue.is_open(now_ms) && offer.is_some_and(|offer| offer.fits(class)) && served.contains(&queue.id)
        };
        meta.queues_of(class.queue).any(|queue| queue.id != class.avoid && takes(queue))
    }
}
