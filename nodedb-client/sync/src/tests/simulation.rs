//! Replicas with wrong clocks that crash, on a network that loses, repeats and reorders messages.

use std::collections::{BTreeMap, BTreeSet};

use super::hub::{Hub, selects};
use super::model::{Model, Write};
use super::*;
use crate::{Change, PullReply, PullRequest, PushReply, PushRequest, Replica, Subscription};

const SEEDS: u32 = 2000;
const STEPS: usize = 200;
const KEYS: u64 = 6;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize]
    }
}

/// The life of each key in a snapshot of the server.
type Lives = BTreeMap<i64, usize>;

#[derive(Clone)]
enum Message {
    Push(PushRequest),
    Pushed(PushReply),
    Pull(PullRequest),
    Pulled(PullReply, Lives),
}

struct Client {
    replica: Replica,
    disk: BTreeMap<String, String>,
    skew_us: i64,
    params: Vec<Value>,
    /// Of the last reply that it has stored.
    lives: Lives,
}

struct World {
    random: Random,
    hub: Hub,
    model: Model,
    clients: Vec<Client>,
    network: Vec<(usize, Message)>,
    /// Every change that was stored, with the life that its writer saw.
    made: BTreeMap<(String, u64), Option<usize>>,
    reported: Vec<(String, u64)>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let clients = (0..3 + random.below(3)).map(|at| {
            let mut replica = Replica::new(&format!("r{at}")).unwrap();
            let params = Vec::from_iter((random.below(3) == 0).then(|| random.below(2).into()));
            replica.subscribe(Subscription {
                table: TABLE.into(),
                params: params.clone(),
                ..Default::default()
            });
            Client {
                replica,
                disk: BTreeMap::new(),
                skew_us: 0,
                params,
                lives: Lives::new(),
            }
        });
        let clients = clients.collect();
        let (hub, model, network, made, reported) = (
            Hub::new(),
            Model::default(),
            vec![],
            BTreeMap::new(),
            vec![],
        );
        let mut world = World {
            random,
            hub,
            model,
            clients,
            network,
            made,
            reported,
        };
        for at in 0..world.clients.len() {
            world.set_clock(at);
            world.store(at, false);
        }
        world
    }

    fn set_clock(&mut self, at: usize) {
        self.clients[at].skew_us = 1_000_000
            * self
                .random
                .pick(&[0, 0, 0, 1, -1, 200, -200, -90_000, 90_000]);
    }

    fn clock(&self, at: usize) -> u64 {
        self.hub
            .now_us
            .saturating_add_signed(self.clients[at].skew_us)
    }

    /// Stores the effects of the last call, or crashes before that. Returns whether they are stored.
    fn store(&mut self, at: usize, may_crash: bool) -> bool {
        let client = &mut self.clients[at];
        let effects = client.replica.take_effects();
        if may_crash && self.random.below(15) == 0 {
            client.replica = Replica::load(client.disk.clone()).unwrap();
            return false;
        }
        for (name, record) in effects.records {
            match record {
                Some(record) => client.disk.insert(name, record),
                None => client.disk.remove(&name),
            };
        }
        let id = client.replica.id();
        self.reported.extend(
            effects
                .refused
                .iter()
                .map(|one| (id.to_owned(), one.change.number)),
        );
        true
    }

    fn edit(&mut self, exists: bool) -> Edit {
        let op = if exists {
            self.random
                .pick(&[Op::Update, Op::Update, Op::Update, Op::Delete])
        } else {
            Op::Insert
        };
        let mut edit = edit(op, json!({}));
        while op != Op::Delete
            && (edit.set.len() + edit.add.len() == 0 || self.random.below(2) == 0)
        {
            let (name, value) = (self.random.pick(&COLUMNS), self.random.below(15) as i64);
            match (name, op) {
                ("n", Op::Update) => drop(edit.add.insert(name.into(), value)),
                _ => drop(edit.set.insert(name.into(), value.into())),
            }
        }
        edit
    }

    fn write(&mut self, at: usize) {
        let (id, now_us) = (self.random.below(KEYS) as i64, self.clock(at));
        let exists = self.clients[at].replica.row(TABLE, &key(id)).is_some();
        // The model knows only times. A replica that inserts a key outside of its filter has not seen its own earlier ones.
        if !exists && !self.clients[at].params.is_empty() && self.model.life(id).is_some() {
            return;
        }
        let edit = self.edit(exists);
        let client = &mut self.clients[at];
        let number = client.replica.write(TABLE, key(id), edit, now_us).unwrap();
        let name = (client.replica.id().to_owned(), number);
        if self.store(at, true) {
            let client = &self.clients[at];
            let change: Change = serde_json::from_str(&client.disk[&format!("c{number}")]).unwrap();
            self.made
                .insert(name, change.seen.map(|_| client.lives[&id]));
        }
    }

    fn write_at_server(&mut self) {
        let id = self.random.below(KEYS) as i64;
        let Edit { op, set, add } = self.edit(self.hub.rows.contains_key(&id));
        let change = Change {
            number: 0,
            table: TABLE.into(),
            key: key(id),
            op,
            set,
            add,
            time_us: 0,
            seen: Some(u64::MAX),
            until: None,
            trigger: None,
        };
        if self.hub.apply("", &change).is_ok() {
            let time_us = self.hub.stamps[&id].version();
            self.model.add(Write {
                replica: "",
                change: &change,
                time_us,
                life: None,
            });
        }
    }

    /// Returns the answer, if the message is a request.
    fn deliver(&mut self, at: usize, message: Message, may_crash: bool) -> Option<Message> {
        let now_us = self.clock(at);
        match message {
            Message::Push(request) => {
                let done = self.hub.log.len();
                let reply = self.hub.push(&request);
                for (replica, change, _) in &self.hub.log[done..] {
                    let life = self.made[&(replica.clone(), change.number)];
                    self.model.add(Write {
                        replica,
                        change,
                        time_us: change.time_us,
                        life,
                    });
                }
                return Some(Message::Pushed(reply));
            }
            Message::Pull(request) => {
                let lives = self
                    .hub
                    .rows
                    .keys()
                    .map(|id| (*id, self.model.life(*id).unwrap()))
                    .collect();
                return Some(Message::Pulled(self.hub.pull(&request), lives));
            }
            Message::Pushed(reply) => {
                self.clients[at].replica.pushed(reply, now_us);
                self.store(at, may_crash);
            }
            Message::Pulled(reply, lives) => {
                let is_taken = self.clients[at].replica.pulled(reply, now_us);
                if self.store(at, may_crash) && is_taken {
                    self.clients[at].lives = lives;
                }
            }
        }
        None
    }

    fn pull(&mut self, at: usize) -> Message {
        let now_us = self.clock(at);
        Message::Pull(self.clients[at].replica.pull_request(0, now_us))
    }

    fn step(&mut self) {
        self.hub.now_us += 1 + self.random.below(500_000);
        let at = self.random.below(self.clients.len() as u64) as usize;
        match self.random.below(40) {
            0..8 => self.write(at),
            8..10 => self.write_at_server(),
            10..14 => self.network.extend(
                self.clients[at]
                    .replica
                    .push_request()
                    .map(|push| (at, Message::Push(push))),
            ),
            14..18 => {
                let pull = self.pull(at);
                self.network.push((at, pull));
            }
            18 => self.set_clock(at),
            19 => self.hub.positions.clear(),
            _ if self.network.is_empty() => {}
            _ => {
                let (at, message) = self
                    .network
                    .swap_remove(self.random.below(self.network.len() as u64) as usize);
                match self.random.below(8) {
                    0 => return,
                    1 => self.network.push((at, message.clone())),
                    _ => {}
                }
                let answer = self.deliver(at, message, true);
                self.network.extend(answer.map(|answer| (at, answer)));
            }
        }
    }

    fn exchange(&mut self, at: usize, request: Message) {
        self.hub.now_us += 1;
        let reply = self.deliver(at, request, false).unwrap();
        self.deliver(at, reply, false);
    }

    fn settle(&mut self) {
        for at in 0..self.clients.len() {
            while let Some(push) = self.clients[at].replica.push_request() {
                self.exchange(at, Message::Push(push));
            }
        }
        // The first pull may only learn that its position is unknown.
        for at in (0..self.clients.len()).flat_map(|at| [at, at]) {
            let pull = self.pull(at);
            self.exchange(at, pull);
        }
        for (at, late) in std::mem::take(&mut self.network) {
            self.deliver(at, late, false);
        }
    }
}

#[test]
fn replicas_end_equal_to_the_model() {
    let (mut merged, mut refused) = (0, 0);
    let seeds = nodedb_testing::cases(SEEDS) as usize;
    for seed in 0..seeds as u64 {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.settle();
        let rows = world.model.rows();
        assert_eq!(world.hub.rows, rows, "seed {seed}");
        for client in &world.clients {
            let selected = rows
                .iter()
                .filter(|(_, values)| selects(&client.params, values));
            let expected = Vec::from_iter(selected.map(|(id, values)| whole(*id, *values)));
            for replica in [
                &client.replica,
                &Replica::load(client.disk.clone()).unwrap(),
            ] {
                assert_eq!(
                    (replica.rows(TABLE), replica.pending()),
                    (expected.clone(), 0),
                    "seed {seed}"
                );
            }
        }
        // Each change has had its effect once, or was reported once.
        let pushed = world
            .hub
            .log
            .iter()
            .filter(|(replica, ..)| !replica.is_empty());
        let mut done =
            Vec::from_iter(pushed.map(|(replica, change, _)| (replica.clone(), change.number)));
        (merged, refused) = (merged + done.len(), refused + world.reported.len());
        assert_eq!(
            BTreeSet::from_iter(&world.reported),
            BTreeSet::from_iter(&world.hub.refused),
            "seed {seed}"
        );
        done.extend(world.reported);
        done.sort();
        assert_eq!(done, Vec::from_iter(world.made.into_keys()), "seed {seed}");
    }
    assert!(merged > 15 * seeds && refused > seeds, "{merged} {refused}");
}
