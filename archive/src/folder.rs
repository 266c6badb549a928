//! The objects of one cluster.
//!
//! ```text
//! CLUSTER/base/INDEX-TIME   the image of the state after the entry INDEX, taken at TIME
//! CLUSTER/log/FIRST         committed entries from FIRST on, each: term u64, leader u64, time u64,
//!                           length u32, body
//! CLUSTER/drill/TIME        no content: the head has the result
//! CLUSTER/probe             empty: shows whether the store refuses a name that is taken
//! ```
//! Numbers in names have 20 digits, times are those of the log in milliseconds since 1970, and integers are
//! little-endian. No object is ever changed. All but the probe are [containers](vaylix_engine::snapshot::object).
//! Their plain header has the last entry and a time. Their encrypted [`Meta`] repeats the name, so that no
//! object can stand in for another.

use std::io::{self, Cursor, Read, Write};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};
use vaylix_consensus::ClusterId;
use vaylix_engine::kek::KekId;
use vaylix_engine::progress::Progress;
use vaylix_engine::snapshot::object::{self, UnknownKey};
use vaylix_engine::snapshot::{self, Head, Reader};
use vaylix_engine::state::{StateDigest, StateView};
use vaylix_engine::wal::{Record, RecordId};
use vaylix_engine::{Kek, StorageError};

use crate::error::{Error, Result, one_line};
use crate::limits::{FETCH_OBJECTS_MAX, HEAD_BYTES_MAX, LISTED_MAX, OBJECT_BYTES_MAX, PART_BYTES};
use crate::location::{Location, parse_cluster};
use crate::store::{self, Listed, S3Settings, Store, Upload};

/// A location and its keys. Clones share them.
#[derive(Clone)]
pub struct Archive {
    pub(crate) location: Location,
    pub(crate) store: Arc<dyn Store>,
    /// The first one encrypts; all decrypt. Never empty.
    pub(crate) keys: Arc<[Kek]>,
}

impl Archive {
    /// Checks the settings, and makes no request.
    ///
    /// # Errors
    /// [`Error::Settings`].
    pub fn open(location: Location, settings: &S3Settings, keys: Vec<Kek>) -> Result<Self> {
        if keys.is_empty() {
            return Err(Error::Settings(
                "an archive needs --archive-key-file: make a key with `openssl rand -hex 32`, and keep a copy \
                 away from these machines"
                    .into(),
            ));
        }
        Ok(Self { store: store::open(&location, settings)?, location, keys: keys.into() })
    }

    /// Its location.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The folder of a cluster, which need not exist.
    #[must_use]
    pub fn folder(&self, cluster: ClusterId) -> Folder {
        Folder { archive: self.clone(), cluster }
    }

    /// The folders that have a base, by their ids.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn folders(&self) -> Result<Vec<Folder>> {
        let mut names = self.store.folders()?;
        names.sort();
        let mut folders = Vec::new();
        for folder in names.iter().filter_map(|name| parse_cluster(name).ok()).map(|id| self.folder(id)) {
            if !folder.bases()?.is_empty() {
                folders.push(folder);
            }
        }
        Ok(folders)
    }

    /// What the location has in the place of an archive, if that tells where one may be.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn hint(&self) -> Result<Option<String>> {
        let names = self.store.folders()?;
        Ok(match names.len() {
            0 => None,
            _ if names.iter().any(|name| name == BASE) => {
                Some("it is the folder of one cluster; name its parent".into())
            }
            _ => Some(format!("it has the folders {}", one_line(&names.join(", ")))),
        })
    }

    /// The folder of `cluster`, or else the only one. `option` is how the operator names a cluster.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without such a folder; [`Error::Store`].
    pub fn choose(&self, cluster: Option<ClusterId>, option: &str) -> Result<Folder> {
        let (folders, location) = (self.folders()?, &self.location);
        let ids = folders.iter().map(|folder| folder.cluster.to_string()).collect::<Vec<_>>().join(", ");
        let problem = match (cluster, &folders[..]) {
            (_, []) => format!(
                "{location} has no archive{}",
                self.hint()?.map(|hint| format!(": {hint}")).unwrap_or_default()
            ),
            (None, [only]) => return Ok(only.clone()),
            (None, several) => {
                let times =
                    several.iter().map(|folder| Ok((folder.modified_ms()?, folder.cluster.to_string())));
                let (_, last) = times.collect::<Result<Vec<_>>>()?.into_iter().max().unwrap_or_default();
                format!(
                    "{location} has several clusters: choose one of {ids} with {option}; {last} has archived \
                     last, and `vaylix archive list` describes them"
                )
            }
            (Some(id), _) if folders.iter().any(|folder| folder.cluster == id) => return Ok(self.folder(id)),
            (Some(id), _) => format!("{location} has no cluster {id}, but {ids}"),
        };
        Err(Error::Unavailable(problem))
    }
}

/// The objects of one cluster.
#[derive(Clone)]
pub struct Folder {
    pub(crate) archive: Archive,
    pub(crate) cluster: ClusterId,
}

/// An unbroken run of log objects. It can be restored from each base at or after its beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chain {
    /// The entry before its first one.
    pub(crate) after: u64,
    /// The last restorable time before it; `None` for the first chain.
    pub(crate) gap_from_ms: Option<u64>,
}

/// What a cluster was restored from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredFrom {
    /// The id of the earlier cluster.
    pub cluster: String,
    /// The restored time, in milliseconds since 1970.
    pub time_ms: u64,
}

/// How a drill ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillOutcome {
    /// The archive was restored, and all digests matched.
    Passed,
    /// The archive could not be restored.
    Failed,
    /// The drill lacked memory, or the store did not answer.
    Skipped,
}

/// The result of a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    /// How it ended.
    pub outcome: DrillOutcome,
    /// When, in milliseconds since 1970.
    pub ended_ms: u64,
    /// How long it took.
    pub duration_ms: u64,
    /// The keys of the restored state.
    pub keys: u64,
    /// Why it has not passed.
    pub reason: String,
    /// If it has failed on the log: the last time before the damage.
    pub broken_after_ms: Option<u64>,
}

/// The encrypted head of an object: MessagePack, structs as maps. Later releases may add fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Meta {
    /// The name below the location, with the cluster.
    pub(crate) name: String,
    pub(crate) chain: Chain,
    /// The log objects of the chain up to its last entry. So a listing shows whether one is missing.
    pub(crate) ordinal: u64,
    /// The digest of the state after the last entry. Empty in the log objects of a backlog.
    #[serde(with = "serde_bytes")]
    pub(crate) digest: Vec<u8>,
    /// In every base of a restored cluster.
    pub(crate) origin: Option<RestoredFrom>,
    /// In a base that follows damage: drills do not go back behind it.
    pub(crate) is_repair: bool,
    /// In such a base, if the damage is in the log: the last time before it.
    pub(crate) broken_after_ms: Option<u64>,
    pub(crate) drill: Option<Drill>,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Object {
    /// Its name below the location.
    pub(crate) name: String,
    /// The first number in its name: of a base the last entry, of a log object the first, of a drill the time.
    pub(crate) number: u64,
    /// The time in the name of a base.
    pub(crate) time_ms: u64,
    pub(crate) size_bytes: u64,
    pub(crate) modified_ms: u64,
}

impl Object {
    pub(crate) fn damaged(&self, problem: impl Into<String>) -> Error {
        Error::Damaged { name: self.name.clone(), problem: problem.into() }
    }

    fn missing(&self) -> Error {
        self.damaged("is missing")
    }

    /// Sorts an error of the container: the store, the key, or the object.
    fn error(&self, error: StorageError) -> Error {
        if let Some(error) = carried(&error) {
            return error;
        }
        match std::error::Error::source(&error).and_then(|source| source.downcast_ref()) {
            Some(UnknownKey(key)) => Error::UnknownKey { name: self.name.clone(), key: *key },
            None => self.damaged(format!(
                "is damaged, or of a later release ({})",
                error.message().replace("snapshot", "object")
            )),
        }
    }
}

/// The error of the store that has passed through the container's `Read` or `Write`.
fn carried(error: &StorageError) -> Option<Error> {
    let source: &io::Error = std::error::Error::source(error)?.downcast_ref()?;
    source.get_ref()?.downcast_ref().cloned()
}

/// The authenticated head of an object.
#[derive(Clone, Debug)]
pub(crate) struct ObjectHead {
    pub(crate) meta: Meta,
    pub(crate) last: RecordId,
    /// The latest time that it restores.
    pub(crate) time_ms: u64,
    pub(crate) key: KekId,
}

impl ObjectHead {
    /// Whether it has a digest that differs from this one.
    pub(crate) fn contradicts(&self, digest: StateDigest) -> bool {
        !self.meta.digest.is_empty() && self.meta.digest != digest.as_bytes()
    }
}

/// The kinds of objects, by the names of their folders.
pub(crate) const BASE: &str = "base";
pub(crate) const LOG: &str = "log";
pub(crate) const DRILL: &str = "drill";

/// Stands for the last entry of an object without entries.
const NO_ENTRY: RecordId = RecordId { term: 0, leader: 0, index: 0 };

impl Folder {
    /// When the cluster last stored a base or a part of its log, in milliseconds since 1970; 0 if never.
    pub(crate) fn modified_ms(&self) -> Result<u64> {
        let base = self.bases()?.pop();
        let log = self.tail(base.as_ref().map_or(0, |base| base.number))?.last.pop_back();
        Ok(base.iter().chain(&log).map(|object| object.modified_ms).max().unwrap_or(0))
    }

    /// The id of its cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub(crate) fn name(&self, kind: &str, number: u64) -> String {
        format!("{}/{kind}/{number:020}", self.cluster)
    }

    /// Checks that the store refuses a name that is taken: otherwise two leaders could overwrite each other.
    pub(crate) fn probe(&self) -> Result<()> {
        let create = || self.archive.store.create(&format!("{}/probe", self.cluster), Bytes::new());
        if create()? && create()? {
            let location = &self.archive.location;
            return Err(Error::Refused(format!(
                "{location} ignores If-None-Match, so leaders could overwrite each other's objects: use a store \
                 with conditional writes"
            )));
        }
        Ok(())
    }

    /// Passes the objects of a kind whose numbers are at least `first` to `each`, in pages, until it breaks.
    /// Names of another form are left out.
    pub(crate) fn list(
        &self,
        kind: &str,
        first: u64,
        mut each: impl FnMut(Vec<Object>) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        let folder = format!("{}/{kind}", self.cluster);
        // `~` sorts after the rest of every name with the number before.
        let mut after = first.checked_sub(1).map(|before| format!("{before:020}~")).unwrap_or_default();
        loop {
            let page = self.archive.store.list(&folder, &after, LISTED_MAX)?;
            let Some(last) = page.last() else { return Ok(()) };
            let is_last = page.len() < LISTED_MAX || last.name <= after;
            after.clone_from(&last.name);
            let objects = page.into_iter().filter_map(|listed| parse(&folder, kind, listed)).collect();
            if each(objects)?.is_break() || is_last {
                return Ok(());
            }
        }
    }

    /// All objects of a kind that has few, oldest first.
    pub(crate) fn all(&self, kind: &str) -> Result<Vec<Object>> {
        let mut all = Vec::new();
        self.list(kind, 0, |page| {
            all.extend(page);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(all)
    }

    /// Whether an object exists, without a listing: that of a directory reads all its names.
    pub(crate) fn has(&self, name: &str) -> Result<bool> {
        Ok(self.archive.store.read(&[(name.to_owned(), 0..1)]).pop().transpose()?.flatten().is_some())
    }

    pub(crate) fn bases(&self) -> Result<Vec<Object>> {
        self.all(BASE)
    }

    /// The first `bytes_max` of each object, fetched at once.
    pub(crate) fn fetch(&self, objects: &[Object], bytes_max: u64) -> Result<Vec<Option<Vec<u8>>>> {
        let filled = objects.iter().filter(|object| object.size_bytes > 0);
        let wanted: Vec<_> =
            filled.map(|object| (object.name.clone(), 0..object.size_bytes.min(bytes_max))).collect();
        let mut found = self.archive.store.read(&wanted).into_iter().collect::<Result<Vec<_>>>()?.into_iter();
        let content = |object: &Object| if object.size_bytes > 0 { found.next()? } else { Some(Vec::new()) };
        Ok(objects.iter().map(content).collect())
    }

    fn open(&self, object: &Object, source: impl Read + Send + 'static) -> Result<(Reader, ObjectHead)> {
        let opened = object::open(Box::new(source), object.size_bytes, &object.name, &self.archive.keys);
        let (reader, key) = opened.map_err(|error| object.error(error))?;
        let Head { last, time_ms, meta } = reader.head();
        let meta: Meta = rmp_serde::from_slice(&meta).map_err(|_| object.damaged("is of a later release"))?;
        if meta.name != object.name {
            return Err(object.damaged(format!("is a copy of {}", meta.name)));
        }
        Ok((reader, ObjectHead { meta, last: last.unwrap_or(NO_ENTRY), time_ms, key }))
    }

    /// The head of each object, or what is wrong with the object.
    pub(crate) fn heads(&self, objects: &[Object]) -> Result<Vec<Result<ObjectHead>>> {
        let mut heads = Vec::new();
        for chunk in objects.chunks(FETCH_OBJECTS_MAX) {
            for (object, content) in chunk.iter().zip(self.fetch(chunk, HEAD_BYTES_MAX)?) {
                let content = content.ok_or_else(|| object.missing());
                heads.push(content.and_then(|content| Ok(self.open(object, Cursor::new(content))?.1)));
            }
        }
        Ok(heads)
    }

    pub(crate) fn head(&self, object: &Object) -> Result<ObjectHead> {
        self.heads(std::slice::from_ref(object))?.pop().unwrap_or_else(|| Err(object.missing()))
    }

    /// The entries of a log object with this content. There is at least one.
    pub(crate) fn decode_log(
        &self,
        object: &Object,
        content: Option<Vec<u8>>,
    ) -> Result<(ObjectHead, Vec<Record>)> {
        let (mut reader, head) = self.open(object, Cursor::new(content.ok_or_else(|| object.missing())?))?;
        let mut plain = Vec::new();
        reader.read_to_end(&mut plain).map_err(|error| object.error(error.into()))?;
        let (mut plain, mut records) = (Bytes::from(plain), Vec::new());
        while !plain.is_empty() {
            let record = decode_record(&mut plain, object.number.saturating_add(records.len() as u64));
            records.push(record.ok_or_else(|| object.damaged("has a malformed entry"))?);
        }
        if records.last().map(|record| record.id) != Some(head.last) {
            return Err(object.damaged("ends with another entry than its head says"));
        }
        Ok((head, records))
    }

    pub(crate) fn read_log(&self, object: &Object) -> Result<(ObjectHead, Vec<Record>)> {
        self.decode_log(object, self.fetch(std::slice::from_ref(object), OBJECT_BYTES_MAX)?.pop().flatten())
    }

    fn open_base(&self, base: &Object) -> Result<(Reader, ObjectHead)> {
        let store = self.archive.store.clone();
        self.open(base, PartReader { store, object: base.clone(), offset: 0, part: Cursor::default() })
    }

    /// The state in a base, checked against its digest.
    pub(crate) fn load_base(&self, base: &Object, progress: &mut Progress) -> Result<StateView> {
        let (reader, head) = self.open_base(base)?;
        let (state, _) = snapshot::read_state(reader, progress).map_err(|error| base.error(error))?;
        if head.contradicts(state.digest()) {
            return Err(base.damaged("has another state than its digest says"));
        }
        Ok(state)
    }

    /// Checks all of a base without keeping its keys.
    pub(crate) fn check_base(&self, base: &Object, progress: &mut Progress) -> Result<ObjectHead> {
        let (reader, head) = self.open_base(base)?;
        let advance = &mut |bytes| {
            progress.advance(bytes);
            ControlFlow::Continue(())
        };
        snapshot::check_state(reader, advance).map_err(|error| base.error(error))?;
        Ok(head)
    }

    fn write(
        &self,
        sink: &mut dyn Write,
        meta: &Meta,
        (last, time_ms): (Option<RecordId>, u64),
        body: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> Result<u64> {
        let meta = rmp_serde::to_vec_named(meta).expect("encoding into memory succeeds");
        let written = object::write(sink, &self.archive.keys[0], &Head { last, time_ms, meta }, body);
        let local =
            |error: &StorageError| Error::Store(format!("cannot encode an object: {}", error.message()));
        Ok(written.map_err(|error| carried(&error).unwrap_or_else(|| local(&error)))?.plain_bytes)
    }

    /// Creates a log object of consecutive entries, at least one. `false`: its name is taken.
    pub(crate) fn write_log(&self, records: &[Record], time_ms: u64, meta: Meta) -> Result<bool> {
        let meta = Meta { name: self.name(LOG, records[0].id.index), ..meta };
        let mut content = Vec::new();
        let body =
            &mut |sink: &mut dyn Write| records.iter().try_for_each(|record| encode_record(sink, record));
        self.write(&mut content, &meta, (records.last().map(|last| last.id), time_ms), body)?;
        self.archive.store.create(&meta.name, content.into())
    }

    /// Uploads a base, and returns the size of its image. `pace` gets the bytes uploaded so far, before each
    /// small piece of work; it may pause, or fail to end the upload.
    pub(crate) fn write_base(
        &self,
        (last, time_ms): (RecordId, u64),
        state: StateView,
        meta: Meta,
        pace: &dyn Fn(u64) -> io::Result<()>,
    ) -> Result<u64> {
        let name = format!("{}-{time_ms:020}", self.name(BASE, last.index));
        let meta = Meta { name, digest: state.digest().as_bytes().to_vec(), ..meta };
        let mut sink = PartWriter {
            store: &*self.archive.store,
            name: &meta.name,
            upload: None,
            part: Vec::new(),
            written: 0,
            pace,
        };
        let plain_bytes =
            self.write(&mut sink, &meta, (Some(last), time_ms), &mut |mut sink| state.encode(&mut sink))?;
        // A store that hangs must not keep replaced values in memory.
        drop(state);
        sink.finish().map(|()| plain_bytes)
    }

    pub(crate) fn write_drill(&self, drill: &Drill) -> Result<()> {
        let meta =
            Meta { name: self.name(DRILL, drill.ended_ms), drill: Some(drill.clone()), ..Meta::default() };
        let mut content = Vec::new();
        self.write(&mut content, &meta, (None, drill.ended_ms), &mut |_| Ok(()))?;
        // The name is taken if a request was repeated.
        self.archive.store.create(&meta.name, content.into()).map(drop)
    }
}

fn parse(folder: &str, kind: &str, listed: Listed) -> Option<Object> {
    let number = |text: &str| text.parse().ok().filter(|number: &u64| format!("{number:020}") == text);
    let (number, time_ms) = match listed.name.split_once('-') {
        Some((index, time)) if kind == BASE => (number(index)?, number(time)?),
        None if kind != BASE => (number(&listed.name)?, 0),
        _ => return None,
    };
    let Listed { name, size_bytes, modified_ms } = listed;
    Some(Object { name: format!("{folder}/{name}"), number, time_ms, size_bytes, modified_ms })
}

fn encode_record(sink: &mut dyn Write, record: &Record) -> io::Result<()> {
    let len = u32::try_from(record.body.len()).map_err(io::Error::other)?;
    sink.write_all([record.id.term, record.id.leader, record.time_ms].map(u64::to_le_bytes).as_flattened())?;
    sink.write_all(&len.to_le_bytes())?;
    sink.write_all(&record.body)
}

fn decode_record(plain: &mut Bytes, index: u64) -> Option<Record> {
    let id = RecordId { term: plain.try_get_u64_le().ok()?, leader: plain.try_get_u64_le().ok()?, index };
    let (time_ms, len) = (plain.try_get_u64_le().ok()?, plain.try_get_u32_le().ok()? as usize);
    (len <= plain.len()).then(|| Record { id, time_ms, body: plain.split_to(len) })
}

/// Reads an object in parts.
struct PartReader {
    store: Arc<dyn Store>,
    object: Object,
    /// The end of `part` in the object.
    offset: u64,
    part: Cursor<Vec<u8>>,
}

impl Read for PartReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if !self.part.has_remaining() && self.offset < self.object.size_bytes {
            let end = self.object.size_bytes.min(self.offset + PART_BYTES as u64);
            let found = self
                .store
                .read(&[(self.object.name.clone(), self.offset..end)])
                .into_iter()
                .collect::<Result<Vec<_>>>();
            let part = found.and_then(|mut found| found.pop().flatten().ok_or_else(|| self.object.missing()));
            (self.part, self.offset) = (Cursor::new(part.map_err(io::Error::other)?), end);
        }
        self.part.read(out)
    }
}

/// Writes an object in parts; one of a single part with one request.
struct PartWriter<'a> {
    store: &'a dyn Store,
    name: &'a str,
    upload: Option<Box<dyn Upload + 'a>>,
    part: Vec<u8>,
    written: u64,
    pace: &'a dyn Fn(u64) -> io::Result<()>,
}

impl PartWriter<'_> {
    fn send_part(&mut self) -> Result<()> {
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => none.insert(self.store.upload(self.name)?),
        };
        upload.add(std::mem::take(&mut self.part).into())
    }

    fn finish(mut self) -> Result<()> {
        match &mut self.upload {
            Some(upload) => upload.add(self.part.into()).and_then(|()| upload.finish()),
            // The name is taken if a request was repeated. It has the index, so the state is the same.
            None => self.store.create(self.name, self.part.into()).map(drop),
        }
    }
}

impl Write for PartWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.pace)(self.written)?;
        // All parts but the last have one size, as some stores demand, and the last is not empty.
        if self.part.len() == PART_BYTES {
            self.send_part().map_err(io::Error::other)?;
        }
        let taken = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        self.written += taken as u64;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
