use super::cluster::Cluster;
use crate::spare::Spares;
use crate::{Message, Replica};
use raft::eraftpb::MessageType;

/// Replica 1 leads 2 and 3. The messages of its turns go through here.
struct Leader {
    cluster: Cluster,
    spares: Spares,
    now_ms: u64,
}

impl Leader {
    fn new() -> Leader {
        Leader { cluster: Cluster::led_by_1(), spares: Spares::default(), now_ms: 1_600 }
    }

    /// Proposes a command if there is one, and returns who gets appends, with the last entry.
    fn turn(&mut self, command: Option<&str>) -> Vec<(u64, u64)> {
        if let Some(command) = command {
            self.cluster.propose(1, command);
        }
        self.cluster.turn(1);
        let mut messages: Vec<Message> = self.cluster.network.drain(..).collect();
        let replica: &Replica = self.cluster.replica(1);
        self.spares.sort(replica, &mut messages, self.now_ms);
        let append = |message: &Message| message.get_msg_type() == MessageType::MsgAppend;
        let sent = messages
            .iter()
            .filter(|message| append(message))
            .filter_map(|message| Some((message.to, message.entries.last()?.index)));
        let sent = sent.collect();
        self.cluster.network.extend(messages);
        sent
    }

    /// Delivers everything, and passes time.
    fn pass(&mut self, ms: u64) {
        while !self.cluster.network.is_empty() {
            self.cluster.deliver_one();
        }
        self.now_ms += ms;
    }

    fn due_ms(&mut self) -> Option<u64> {
        let committed = self.cluster.replica(1).committed_index();
        self.spares.due_ms(committed)
    }
}

#[test]
fn one_of_two_followers_gets_entries_later_and_together() {
    let mut leader = Leader::new();
    let first = leader.turn(Some("a"));
    assert_eq!(first.len(), 1, "a majority needs one of them");
    leader.pass(1);
    assert_eq!(leader.cluster.replica(1).committed_index(), first[0].1);
    assert_eq!(leader.turn(Some("b")), [(first[0].0, first[0].1 + 1)]);
    leader.pass(1);
    assert_eq!(leader.due_ms(), Some(1_632), "the second multiple of 16 ms after the first");
    leader.now_ms = 1_631;
    assert_eq!(leader.turn(None), []);
    leader.now_ms = 1_632;
    let other = 5 - first[0].0;
    assert_eq!(leader.turn(None), [(other, first[0].1 + 1)], "one message has both entries");
    leader.pass(0);
    assert_eq!(leader.due_ms(), None);
    assert_eq!(leader.cluster.replica(other).last_index(), leader.cluster.replica(1).last_index());
}

#[test]
fn if_the_first_follower_is_silent_the_other_takes_its_place() {
    let mut leader = Leader::new();
    let first = leader.turn(Some("a"))[0].0;
    leader.cluster.cut.insert(first);
    leader.pass(1);
    leader.turn(Some("b"));
    leader.pass(0);
    assert_eq!(leader.due_ms(), Some(1_610), "soon after the entry that is not committed");
    leader.now_ms = 1_610;
    let sent = leader.turn(None);
    assert!(sent.iter().all(|(to, _)| *to == 5 - first) && sent.len() == 1, "{sent:?}");
    leader.pass(0);
    leader.turn(None);
    assert_eq!(leader.cluster.replica(1).committed_index(), leader.cluster.replica(1).last_index());
    assert!(leader.turn(Some("c")).iter().any(|(to, _)| *to == 5 - first), "at once");
}

#[test]
fn many_bytes_do_not_wait() {
    let mut leader = Leader::new();
    let sent = leader.turn(Some(&"x".repeat(512 << 10)));
    assert_eq!(sent.len(), 2);
}
