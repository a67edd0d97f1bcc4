//! Verifies a backup or a stopped data directory by reading every byte.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use nodedb_types::{Lsn, Result, ShardId, SqlState};

use super::contents::Listed;
use super::file::{self, Reader};
use super::objects::{Objects, read_contents, read_pieces, read_sublist};
use super::{Wanted, damaged};
use crate::inventory;
use crate::io::{AlignedBuf, IoError, IoErrorKind, IoHandle};
use crate::shard::manifest::{Manifest, PageGroups, Root, missing_for};
use crate::shard::payload::check_readable;
use crate::shard::schema_codec::placeholder;
use crate::store::extent::Extent;
use crate::store::file::{OpenFile, path as shard_path};
use crate::store::page_table::{ENTRY_BYTES, GROUP};
use crate::store::row_log::Location;
use crate::wal::{Chain, ChainReader, RecordKind, all_logged_ends, list_segments};

/// The result of verifying a backup or a data directory.
#[derive(Default)]
pub struct Findings {
    /// The problems found. Each message names the file concerned.
    pub problems: Vec<String>,
    pub files: u64,
    pub bytes: u64,
}

impl Findings {
    /// Takes damage as a finding; other failures end the check.
    fn note<T>(&mut self, checked: Result<T>) -> Result<Option<T>> {
        match checked {
            Ok(value) => Ok(Some(value)),
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                let detail = failure.detail().map(|detail| format!(" ({detail})"));
                let detail = detail.unwrap_or_default();
                self.problems.push(format!("{}{detail}", failure.message()));
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    fn add(&mut self, path: &Path, problems: Vec<String>) {
        let named = problems.into_iter();
        let named = named.map(|problem| format!("{}: {problem}", path.display()));
        self.problems.extend(named);
    }
}

/// Verifies a backup by reading every byte. Returns `None` if there is no backup.
pub fn check_backup(objects: &dyn Objects) -> Result<Option<Findings>> {
    let mut findings = Findings {
        files: 1,
        ..Findings::default()
    };
    let contents = match findings.note(read_contents(objects))? {
        Some(Some((contents, _))) => contents,
        Some(None) => return Ok(None),
        None => return Ok(Some(findings)),
    };
    let mut files: Vec<Listed> = contents.listed().chain(contents.sublists()).collect();
    for sublist in contents.sublists() {
        match read_sublist(objects, sublist) {
            // It is reported below, like any other file.
            Err(failure) if failure.code() == SqlState::DataCorrupted => {}
            list => files.extend(list?.listed()),
        }
    }
    let mut newest = contents;
    for file in files {
        if newest.is_expired(file.name) {
            continue;
        }
        let checked = read_pieces(objects, file).try_for_each(|piece| piece.map(drop));
        // The retention of a running archive may have removed the file meanwhile.
        if checked.is_err()
            && let Some((contents, _)) = read_contents(objects)?
        {
            newest = contents;
        }
        if !newest.is_expired(file.name) {
            findings.files += 1;
            findings.bytes += file.sum.bytes;
            findings.note(checked)?;
        }
    }
    Ok(Some(findings))
}

/// The newest root of a shard's file, and what is wrong with its roots; `None` without a file.
async fn read_root(
    io: &Rc<IoHandle>,
    path: &Path,
    shard: ShardId,
    database: u64,
) -> Result<Option<(Option<Root>, Vec<String>)>> {
    let file = match OpenFile::open(io, path, shard).await {
        Ok(file) => file,
        Err(_) if !file::exists(io, path).await? => return Ok(None),
        Err(failure) => return Err(failure),
    };
    let blocks = file.read_roots().await?;
    file.close().await?;
    let mut problems = Vec::new();
    for (n, block) in blocks.iter().enumerate() {
        let is_used = block.iter().any(|byte| *byte != 0);
        if is_used && Root::decode(block, database, shard).is_none() {
            problems.push(format!(
                "checkpoint header {n} is invalid: it is damaged, or a power failure interrupted its write"
            ));
        }
    }
    Ok(Some((Root::newest(&blocks, database, shard), problems)))
}

/// Checks the data directory of a stopped server for damage, by reading every byte of its checkpoints and WAL.
pub async fn check_data(
    io: &Rc<IoHandle>,
    data_dir: &Path,
    shards: u16,
    database: u64,
) -> Result<Findings> {
    let mut findings = Findings::default();
    let (mut lsns, mut roots) = (BTreeMap::new(), Vec::new());
    for shard in (0..shards).map(ShardId) {
        let path = shard_path(&data_dir.join("store"), shard);
        let Some((root, problems)) = read_root(io, &path, shard, database).await? else {
            continue;
        };
        findings.add(&path, problems);
        if let Some(root) = root {
            lsns.insert(shard, root.lsn);
            let problems = check_shard(io, &path, shard, &root, &|| Ok(())).await?;
            findings.add(&path, problems);
            roots.push(root);
        }
        if let Some(reader) = Reader::open(io, &path).await? {
            findings.files += 1;
            findings.bytes += reader.size().await?;
            reader.close().await?;
        }
    }
    let wal = data_dir.join("wal");
    let segments = match list_segments(io, &wal).await {
        Ok(segments) => segments,
        Err(crate::wal::WalError::Io(IoError {
            kind: IoErrorKind::NotFound,
            ..
        })) => BTreeMap::new(),
        Err(error) => return Err(error.into()),
    };
    let ends = all_logged_ends(io, &wal, database, &segments).await;
    let ends = findings.note(ends.map_err(Into::into))?.unwrap_or_default();
    let chain = |(id, segments)| Chain {
        id,
        segments,
        end: ends.get(&id).copied(),
    };
    let chains: Vec<Chain> = segments.into_iter().map(chain).collect();
    let mut missing = BTreeSet::from_iter(inventory::missing(io, data_dir).await?);
    missing.extend(missing_for(roots.iter(), &chains, &wal));
    for path in missing {
        findings.add(&path, vec!["the file is missing or empty".to_owned()]);
    }
    for chain in chains {
        findings.files += chain.segments.len() as u64;
        let checked = check_chain(io, &wal, database, &chain, &mut lsns, &mut findings).await;
        findings.note(checked)?;
    }
    Ok(findings)
}

/// Reads a chain to its end. The records behind the checkpoints must follow one another.
async fn check_chain(
    io: &Rc<IoHandle>,
    wal: &Path,
    database: u64,
    chain: &Chain,
    lsns: &mut BTreeMap<ShardId, Lsn>,
    findings: &mut Findings,
) -> Result<()> {
    let from = chain.beginning();
    if chain.end.is_some_and(|end| end <= from) {
        return Ok(());
    }
    let mut reader = ChainReader::new(io.clone(), wal, database, chain, Some(from));
    while let Some(frame) = reader.next().await? {
        assert!(frame.position() >= from, "a reader only moves forward");
        findings.bytes += u64::from(frame.end().offset() - frame.position().offset());
        for record in frame.records() {
            let header = record.header;
            let is_numbered = !matches!(
                header.kind,
                RecordKind::Seal | RecordKind::ChainEnd | RecordKind::ManifestNote
            );
            let last = lsns.entry(header.shard).or_default();
            if !is_numbered || header.lsn <= *last {
                continue;
            }
            if header.lsn.0 != last.0 + 1 {
                let what = format!(
                    "the log {} lacks records of shard {} between {last} and {}",
                    chain.id, header.shard, header.lsn
                );
                return Err(damaged(wal, what));
            }
            *last = header.lsn;
            if let Err(failure) = check_readable(header.kind, record.payload) {
                let named =
                    placeholder(record.payload).filter(|_| header.kind == RecordKind::Schema);
                let of = named
                    .map(|table| format!(", of table \"{}\",", table.name))
                    .unwrap_or_default();
                let (lsn, shard, why) = (header.lsn, header.shard, failure.message());
                findings.add(
                    wal,
                    vec![format!(
                        "record {lsn} of shard {shard}{of} cannot be replayed: {why}"
                    )],
                );
            }
        }
    }
    Ok(())
}

/// Verifies the parts of a shard's file that the checkpoint `root` refers to. Returns a message for each problem, with its
/// location.
pub async fn check_shard(
    io: &Rc<IoHandle>,
    path: &Path,
    shard: ShardId,
    root: &Root,
    wanted: Wanted<'_>,
) -> Result<Vec<String>> {
    let file = OpenFile::open(io, path, shard).await?;
    let mut check = CheckShard {
        file,
        wanted,
        problems: Vec::new(),
    };
    let checked = check.root(root).await;
    let CheckShard { file, problems, .. } = check;
    file.close().await?;
    checked.map(|()| problems)
}

struct CheckShard<'a> {
    file: OpenFile,
    wanted: Wanted<'a>,
    problems: Vec<String>,
}

impl CheckShard<'_> {
    async fn root(&mut self, root: &Root) -> Result<()> {
        let mut bytes = Vec::new();
        for &extent in &root.manifest {
            match self.extent(extent, "of the list of tables").await? {
                Some(part) => bytes.extend_from_slice(&part[..extent.bytes as usize]),
                // Without it nothing else is found.
                None => return Ok(()),
            }
        }
        let manifest = match Manifest::decode(&bytes) {
            Ok(manifest) => manifest,
            Err(failure) => {
                self.problems.push(failure.message().to_owned());
                return Ok(());
            }
        };
        let mut damaged_rows = BTreeSet::new();
        let note_damage = |number: u32, page: Option<&[u8]>| {
            if page.is_none() {
                damaged_rows.insert(number);
            }
        };
        self.visit_pages(&manifest.segments, "of rows", note_damage)
            .await?;
        for table in &manifest.tables {
            let name = &table.collection.name;
            if let Some(mark) = table.set_aside.as_ref().filter(|_| !table.dropped) {
                self.problems
                    .push(format!("table \"{name}\" is set aside: {}", mark.why));
            }
            let keys = format!("of the keys of \"{name}\"");
            self.pages(&table.pages, &keys).await?;
            let locations = format!("of the row locations of \"{name}\"");
            let mut lost = 0;
            let count_lost = |_, page: Option<&[u8]>| {
                let rows = page.unwrap_or_default().as_chunks::<8>().0.iter();
                let segments = rows.filter_map(|row| Location::from_bytes(*row).segment());
                lost += segments.filter(|n| damaged_rows.contains(n)).count();
            };
            self.visit_pages(&table.locations, &locations, count_lost)
                .await?;
            if lost > 0 {
                self.problems.push(format!(
                    "{lost} rows of table \"{name}\" are in damaged blocks"
                ));
            }
            if let Some(columns) = &table.columns {
                self.pages(&columns.heads, &locations).await?;
                let columns_of = format!("of the columns of \"{name}\"");
                self.pages(&columns.parts, &columns_of).await?;
            }
            for index in &table.indexes {
                let Some(index_snapshot) = &index.index_snapshot else {
                    continue;
                };
                let what = format!("of the index \"{}\"", index.definition.name);
                let known = self.problems.len();
                if let Some(pages) = &index_snapshot.pages {
                    self.pages(pages, &what).await?;
                }
                for extent in index_snapshot.parts.iter().flat_map(|(_, extents)| extents) {
                    self.extent(*extent, &what).await?;
                }
                for problem in &mut self.problems[known..] {
                    problem.push_str("; REINDEX INDEX repairs it");
                }
            }
        }
        Ok(())
    }

    async fn pages(&mut self, groups: &PageGroups, what: &str) -> Result<()> {
        self.visit_pages(groups, what, |_, _| {}).await
    }

    /// Reads pages, and shows each with its number. A damaged one has no content.
    async fn visit_pages(
        &mut self,
        groups: &PageGroups,
        what: &str,
        mut visit: impl FnMut(u32, Option<&[u8]>),
    ) -> Result<()> {
        for &(group, table) in groups {
            let Some(entries) = self.extent(table, what).await? else {
                continue;
            };
            let entries = entries[..table.bytes as usize].to_vec();
            for (at, entry) in entries
                .chunks(ENTRY_BYTES)
                .enumerate()
                .filter(|(_, e)| e.iter().any(|b| *b != 0))
            {
                let extent = entry.get(..Extent::ENCODED).and_then(Extent::decode);
                match extent {
                    Some(extent) => {
                        let page = self.extent(extent, what).await?;
                        let page = page.as_ref().map(|page| &page[..extent.bytes as usize]);
                        visit(group * GROUP as u32 + at as u32, page);
                    }
                    None => {
                        let problem =
                            format!("block {}, {what}, has an invalid extent", table.block);
                        self.problems.push(problem);
                    }
                }
            }
        }
        Ok(())
    }

    /// The bytes of an extent; `None` when they are not what was written.
    async fn extent(&mut self, extent: Extent, what: &str) -> Result<Option<AlignedBuf>> {
        (self.wanted)()?;
        match self.file.read(extent).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                let problem = format!("block {}, {what}, has a checksum mismatch", extent.block);
                self.problems.push(problem);
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }
}
