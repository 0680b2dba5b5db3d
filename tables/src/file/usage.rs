//! Counts the pages in use from the allocator state that redb stores for its own recovery. redb's `stats`
//! would read the whole file.

use super::device::Source;
use super::format::{PAGE_BYTES, extent, number, offset};
use super::pages::Pages;
use super::scrub::Walk;
use crate::error::Error;

/// In the `allocator_state` table, keys that start with this byte describe a region.
const REGION: u8 = 3;

/// Returns the size of the pages that the last commit needs, and of those retained only for older views.
pub(super) fn bytes_in_use(pages: &Pages) -> Result<(u64, u64), Error> {
    let walk = Walk { pages, source: Source::Cache };
    let mut allocated = 0;
    let mut retained = 0;
    for (name, root) in walk.tables(pages.header()?.system)? {
        match &name[..] {
            b"allocator_state" => walk.rows(root, &mut |key, row| {
                if key.first() == Some(&REGION) {
                    allocated += allocated_in(row)?;
                }
                Some(())
            })?,
            // Only older views need these.
            b"data_pages_unreachable" | b"system_pages_unreachable" => {
                walk.rows(root, &mut |_, list| listed_in(list).map(|listed| retained += listed))?;
            }
            _ => {}
        }
    }
    Ok((PAGE_BYTES * (1 + allocated.saturating_sub(retained)), PAGE_BYTES * retained))
}

/// Counts the allocated pages of a region. It is stored as its highest buddy order, its number of pages, the
/// end offset of each order's bitmap, and then the bitmaps.
pub(super) fn allocated_in(region: &[u8]) -> Option<u64> {
    let orders = usize::from(*region.first()?) + 1;
    let mut allocated = number(region, 4, 4)?;
    let mut start = 8 + 4 * orders;
    for order in 0..orders {
        let end = offset(region, 8 + 4 * order)?;
        allocated = allocated.checked_sub(free_in(region.get(start..end)?)?.checked_shl(order as u32)?)?;
        start = end;
    }
    Some(allocated)
}

/// Counts the free extents in a bitmap. It starts with its number of levels and the end offset of each. The
/// last level holds its length, and then a zero bit for each free extent.
fn free_in(bitmap: &[u8]) -> Option<u64> {
    let levels = offset(bitmap, 0)?;
    let start = if levels > 1 { offset(bitmap, 4 * (levels - 1))? } else { 8 };
    let bits = bitmap.get(start..offset(bitmap, 4 * levels)?)?.get(4..)?;
    Some(bits.iter().map(|byte| u64::from(byte.count_zeros())).sum())
}

/// Counts the pages in a list, which is stored as a two-byte length followed by page numbers.
pub(super) fn listed_in(list: &[u8]) -> Option<u64> {
    (0..number(list, 0, 2)? as usize).map(|index| number(list, 2 + 8 * index, 8).map(extent)).sum()
}

#[cfg(test)]
mod tests {
    use super::super::Database;
    use super::super::format::Link;
    use super::*;
    use crate::table::Table;

    fn bytes_below(walk: &Walk<'_>, link: Link) -> u64 {
        let mut page = vec![0; link.bytes as usize];
        walk.pages.load(&walk.source, &mut page, link.at).unwrap();
        let links =
            super::super::format::Node::verified(&page, link.shape, link.sum).unwrap().links().unwrap();
        link.bytes + links.into_iter().map(|link| bytes_below(walk, link)).sum::<u64>()
    }

    #[test]
    fn the_count_is_that_of_a_walk_through_all_pages() {
        let dir = tempfile::tempdir().unwrap();
        let (database, mut views) = (Database::open_or_create(dir.path(), 1 << 20).unwrap(), Vec::new());
        for round in 0..12_usize {
            let change = |tables: &mut super::super::Tables<'_>| {
                let mut table = tables.open(Table::new("data").name)?;
                let value = |key: usize| (round < 8).then(|| vec![0; key * round * 97 % 9_000]);
                (0..200)
                    .try_for_each(|key| table.set(&(key * (round % 8)).to_be_bytes(), value(key).as_deref()))
            };
            database.commit(None, change).unwrap();
            views.extend((round % 5 == 0).then(|| database.base().unwrap()));
            let (walk, header) =
                (Walk { pages: &database.pages, source: Source::Cache }, database.pages.header().unwrap());
            let walked: u64 =
                header.data.into_iter().chain(header.system).map(|root| bytes_below(&walk, root)).sum();
            // redb frees the former copy of its own state only after it has stored the new one.
            let (counted, _) = bytes_in_use(&database.pages).unwrap();
            assert!((walked..=walked + 8 * PAGE_BYTES).contains(&counted), "{round}: {counted} for {walked}");
        }
    }
}
