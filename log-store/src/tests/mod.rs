//! Tests of the whole log on a disk in memory, without threads.

mod cuts;
mod damage;
mod disk;
mod model;
mod one_sync;
mod reuse;
mod sharing;
mod shortage;
mod shorter;
mod space;
mod unreadable;

use std::sync::Arc;

use disk::MemoryDisk;
use model::T;
use openraft_adapters::DefaultIds;

use crate::group::{Group, Work};
use crate::store::OpenStore;
use crate::writer::Writer;
use crate::{LogOptions, LogStore};

/// Opens the log with the store's threads.
fn open(disk: &MemoryDisk) -> LogStore<T> {
    LogStore { handle: OpenStore::start(start(disk, 1).unwrap()).unwrap() }
}

/// Opens the log with segments so small that they are often full.
fn start(disk: &MemoryDisk, tag: u32) -> Result<Writer<DefaultIds>, String> {
    start_with(disk, tag, &LogOptions::default())
}

/// The same for a directory that is known to have evidence.
fn start_demanding(disk: &MemoryDisk, tag: u32) -> Result<Writer<DefaultIds>, String> {
    start_with(disk, tag, &LogOptions { demand_evidence: true, ..LogOptions::default() })
}

fn start_with(disk: &MemoryDisk, mut tag: u32, options: &LogOptions) -> Result<Writer<DefaultIds>, String> {
    let tags = move || {
        tag = tag.wrapping_mul(0x9E37_79B1).wrapping_add(0x7F4A_7C15);
        Ok(tag)
    };
    let mut writer = crate::store::prepare::<DefaultIds>(disk.again(), options, Box::new(tags))
        .map_err(|e| e.to_string())?;
    writer.sizes = 16 << 10..=64 << 10;
    writer.finish_recovery().map_err(|e| e.to_string())?;
    Ok(writer)
}

fn group(writer: &Writer<DefaultIds>, id: u64) -> Arc<Group<DefaultIds>> {
    writer.shared.groups.lock().entry(id).or_insert_with(|| Group::new(id)).clone()
}

/// One round with one write.
fn write(writer: &mut Writer<DefaultIds>, id: u64, work: Work<DefaultIds>) {
    writer.round(&[(group(writer, id), work)]).unwrap();
}
