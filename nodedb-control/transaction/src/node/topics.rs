//! Wakes the readers that wait for the messages of a topic.

use nodedb_types::CollectionId;
use tokio::sync::watch;

/// Topics share this many channels, so nothing is allocated or freed for a topic.
const CHANNELS: usize = 64;

pub struct Wakeups([watch::Sender<()>; CHANNELS]);

impl Default for Wakeups {
    fn default() -> Wakeups {
        Wakeups(std::array::from_fn(|_| watch::Sender::new(())))
    }
}

impl Wakeups {
    /// Returns a receiver that is woken whenever a transaction commits new messages to `topic`. Messages for other topics
    /// can wake it too, so a wake-up does not guarantee that `topic` has new messages.
    pub fn subscribe(&self, topic: CollectionId) -> watch::Receiver<()> {
        self.0[topic.0 as usize % CHANNELS].subscribe()
    }

    pub fn wake(&self, topic: CollectionId) {
        self.0[topic.0 as usize % CHANNELS].send_replace(());
    }
}
