//! What is written is read again, and no damage of a file causes a panic or a hang. The suite `move` of
//! `tests/etcd/run` has etcd's own programs on the other side.

use std::io::Cursor;

use fastrand::Rng;
use prost::Message as _;
use prost::bytes::Bytes;
use vaylix_etcd_proto::mvccpb::KeyValue;

use super::*;
use crate::bolt::{Database, Shape, Writer};

const PAGE_BYTES: usize = 4096;

#[derive(Debug, Default, PartialEq)]
struct Store {
    revision: i64,
    /// In the order of their names.
    keys: Vec<KeyValue>,
    leases: Vec<Lease>,
}

impl Contents for Store {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn keys(&self) -> impl Iterator<Item = KeyValue> {
        let mut keys = self.keys.clone();
        keys.sort_by_key(|key| key.mod_revision);
        keys.into_iter()
    }

    fn deleted(&self) -> impl Iterator<Item = Bytes> {
        (self.revision % 2 == 0).then(|| Bytes::from("gone")).into_iter()
    }

    fn leases(&self) -> impl Iterator<Item = Lease> {
        self.leases.iter().copied()
    }
}

fn random_store(random: &mut Rng, key_count: u16) -> Store {
    let revision = random.i64(1..50);
    let key = |number: u16| {
        let len_max = random.choice([0, 40, 40, 40, 2500, 3 * PAGE_BYTES]).unwrap();
        KeyValue {
            key: [&number.to_be_bytes()[..], &[0xFF]].concat().into(),
            value: vec![random.u8(..); random.usize(..=len_max)].into(),
            create_revision: 1,
            mod_revision: random.i64(1..=revision),
            version: random.i64(1..1000),
            lease: random.choice([0, 7, -3]).unwrap(),
        }
    };
    let leases = vec![Lease { id: 7, ttl: 60 }, Lease { id: -3, ttl: 5 }];
    Store { revision, keys: (0..key_count).map(key).collect(), leases }
}

fn write(store: &Store) -> Vec<u8> {
    let layout = Layout::of(store).unwrap();
    let mut file = Vec::new();
    layout.write(&mut file).unwrap();
    assert_eq!(file.len() as u64, layout.size_bytes());
    file
}

fn read(file: &[u8]) -> Result<Store, Error> {
    let mut snapshot = Snapshot::open(Cursor::new(file))?;
    let keys = snapshot.keys(b"").collect::<Result<_, _>>()?;
    Ok(Store { revision: snapshot.revision(), keys, leases: snapshot.leases().to_vec() })
}

fn refusal(file: &[u8]) -> String {
    read(file).unwrap_err().to_string()
}

/// A database of this one bucket, and the empty ones `lease` and `meta`.
fn database(name: &[u8], records: &[(Revision, KeyValue)]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut shape = Shape::default();
    for _ in 0..2 {
        file.clear();
        let mut writer = Writer::begin(&mut file, shape).unwrap();
        for (revision, record) in records {
            writer.put(&revision.encode(), &record.encode_to_vec()).unwrap();
        }
        for name in [name, LEASE_BUCKET, META_BUCKET] {
            writer.end_bucket(name).unwrap();
        }
        shape = writer.finish().unwrap();
    }
    file
}

#[test]
fn a_store_is_read_as_it_was_written() {
    let mut random = Rng::with_seed(1);
    for key_count in [0, 1, 2, 10, 100, 100, 100, 3000] {
        let store = random_store(&mut random, key_count);
        let file = write(&store);
        assert!(read(&file).unwrap() == store, "{key_count} keys");
        assert!(read(&file[..file.len() - CHECKSUM_BYTES]).unwrap() == store, "as the file of a member");
    }
}

#[test]
fn the_last_record_has_the_revision_of_the_store() {
    for (revision, modified) in [(9, 9), (9, 4), (8, 4)] {
        let key = KeyValue { key: "a".into(), mod_revision: modified, ..KeyValue::default() };
        let file = write(&Store { revision, keys: vec![key], leases: Vec::new() });
        let mut database = Database::open(Cursor::new(&file), file.len() as u64).unwrap();
        let bucket = database.bucket(KEY_BUCKET).unwrap().unwrap();
        let mut last = None;
        let mut visit = |record: bolt::Record<'_>| {
            last = Revision::decode(record.key);
            Ok(())
        };
        database.for_each(&bucket, &mut visit).unwrap();
        assert_eq!(last.map(|last| (last.main, last.is_deletion)), Some((revision, modified < revision)));
    }
}

#[test]
fn the_last_record_of_a_key_decides() {
    let record = |main, sub, key: &'static str, is_deletion| {
        let mod_revision = if is_deletion || key.is_empty() { 0 } else { main };
        (
            Revision { main, sub, is_deletion },
            KeyValue { key: key.into(), mod_revision, ..KeyValue::default() },
        )
    };
    let records = [
        record(2, 0, "again", false),
        record(2, 1, "gone", false),
        record(2, 2, "twice", false),
        record(3, 0, "again", true),
        record(3, 1, "gone", true),
        record(4, 0, "twice", false),
        record(5, 0, "again", false),
        record(900, 0, "", false),
    ];
    let file = database(KEY_BUCKET, &records);
    let keys = vec![records[6].1.clone(), records[5].1.clone()];
    assert_eq!(read(&file).unwrap(), Store { revision: 900, keys, leases: Vec::new() });
    let snapshot = Snapshot::open(Cursor::new(file)).unwrap();
    assert_eq!(["", "a", "gone", "twice"].map(|prefix| snapshot.count(prefix.as_bytes())), [2, 1, 0, 1]);
}

#[test]
fn a_refusal_says_what_is_wrong_with_the_file() {
    let file = write(&random_store(&mut Rng::with_seed(2), 50));
    assert!(refusal(b"").starts_with("not an etcd snapshot"));
    assert!(refusal(&[b'{'; 5000]).starts_with("not an etcd snapshot"));
    assert!(refusal(&database(b"containers", &[])).ends_with("without etcd's buckets"));
    for len in [100, PAGE_BYTES, 5 * PAGE_BYTES + CHECKSUM_BYTES, file.len() - CHECKSUM_BYTES - 1] {
        assert!(refusal(&file[..len]).starts_with(&format!("the snapshot is truncated: it has {len} bytes")));
    }
    assert!(refusal(&file[..file.len() - 1]).contains("neither a page nor a checksum"));
    for (position, reason) in [(40, "page 0"), (PAGE_BYTES + 40, "page 1"), (file.len() / 2, "SHA-256")] {
        let mut damaged = file.clone();
        damaged[position] ^= 1;
        assert!(refusal(&damaged).contains(reason), "{reason}");
    }
}

#[test]
fn a_branch_that_is_its_own_child_is_refused() {
    let mut file = write(&random_store(&mut Rng::with_seed(3), 50));
    file.truncate(file.len() - CHECKSUM_BYTES);
    let is_branch = |(id, page): &(u64, &mut [u8])| page[..8] == id.to_le_bytes() && page[8] == 1;
    let (id, branch) = (0..).zip(file.chunks_mut(PAGE_BYTES)).find(is_branch).unwrap();
    branch[24..32].copy_from_slice(&id.to_le_bytes());
    assert!(refusal(&file).contains("a circular reference to page"));
}

#[test]
fn random_damage_without_a_checksum_causes_no_panic() {
    let mut random = Rng::with_seed(4);
    let mut file = write(&random_store(&mut random, 30));
    file.truncate(file.len() - CHECKSUM_BYTES);
    let mut refused = 0;
    for _ in 0..5000 {
        let mut damaged = file.clone();
        for _ in 0..random.usize(1..6) {
            // The structure is at the beginnings of the pages.
            let reach = random.choice([16, 64, 512]).unwrap();
            let position = random.usize(..file.len() / PAGE_BYTES) * PAGE_BYTES + random.usize(..reach);
            let any = random.u8(..);
            damaged[position] = random.choice([0, 1, 2, 0xFF, any]).unwrap();
        }
        match read(&damaged) {
            Err(Error::Io(error)) => panic!("a read has left the file: {error}"),
            Err(_) => refused += 1,
            Ok(_) => {}
        }
    }
    assert!(refused > 1000, "the damage reaches the checks: {refused}");
}
