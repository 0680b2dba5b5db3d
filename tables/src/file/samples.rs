//! Pages and headers for [`fuzzing`](crate::fuzzing). Checksums are skipped, because they would reject nearly
//! every input.

use twox_hash::XxHash3_128;

use super::format::{
    BRANCH, HEADER_BYTES, Header, LEAF, Node, PAGE_BYTES, PAGES_IN_A_REGION, Shape, VERSION, root_of,
};
use super::usage::{allocated_in, listed_in};

const COMMIT_BYTES: usize = 112;

/// Reads every part of a page, which has no padding.
pub(crate) fn page(input: &[u8]) -> Result<Vec<u8>, String> {
    let (&[key, value, is_catalogue], page) = input.split_first_chunk().ok_or("no shape")?;
    let node = Node::parse(page, Shape { key, value, is_catalogue: is_catalogue != 0 }).ok_or("no page")?;
    for index in 0..node.count {
        let row = node.key(index).and(node.value(index)).unwrap_or_default();
        std::hint::black_box((root_of(row), allocated_in(row), listed_in(row)));
    }
    node.links().ok_or("a link is malformed")?;
    if node.used_bytes() == page { Ok(input.to_vec()) } else { Err("it has another length".to_owned()) }
}

pub(crate) fn pages() -> Vec<Vec<u8>> {
    // A table with a root, and keys and values of any width.
    let mut definition = vec![0; 52];
    definition[9] = 1;
    // One order, eight pages, and a bitmap of one level.
    let region = [0, 8, 12, 1, 9, 8].map(u32::to_le_bytes).concat();
    // Two children with their checksums and numbers, and the key between them.
    let branch = [&[BRANCH, 0, 1, 0, 0, 0, 0, 0][..], &[0; 48], &61_u32.to_le_bytes(), b"m"].concat();
    vec![
        shaped(false, leaf(&[(b"a", b"1"), (b"region", &region), (b"z", &[1, 0, 9, 0, 0, 0, 0, 0, 0, 0])])),
        shaped(true, leaf(&[(b"p:data", &definition)])),
        shaped(false, branch),
    ]
}

/// Prefixes `page` with the three bytes of its shape.
fn shaped(is_catalogue: bool, page: Vec<u8>) -> Vec<u8> {
    [&[Shape::ANY, Shape::ANY, is_catalogue.into()], &page[..]].concat()
}

fn leaf(rows: &[(&[u8], &[u8])]) -> Vec<u8> {
    let parts: Vec<&[u8]> = rows.iter().map(|row| row.0).chain(rows.iter().map(|row| row.1)).collect();
    let mut page = vec![LEAF, 0, rows.len() as u8, 0];
    let mut end = 4 + 4 * parts.len();
    for part in &parts {
        end += part.len();
        page.extend((end as u32).to_le_bytes());
    }
    [page, parts.concat()].concat()
}

pub(crate) fn commit(input: &[u8]) -> Result<Vec<u8>, String> {
    let commit: &[u8; COMMIT_BYTES] = input.try_into().map_err(|_| "a commit has another length")?;
    let mut header = [0; HEADER_BYTES];
    header[12..24].copy_from_slice(
        [PAGE_BYTES as u32, 0, PAGES_IN_A_REGION as u32].map(u32::to_le_bytes).as_flattened(),
    );
    header[64..][..COMMIT_BYTES].copy_from_slice(commit);
    header[64 + COMMIT_BYTES..][..16].copy_from_slice(&XxHash3_128::oneshot(commit).to_le_bytes());
    Header::parse(&header).map(|_| commit.to_vec()).map_err(|error| error.to_string())
}

pub(crate) fn commits() -> Vec<Vec<u8>> {
    [0, 1].map(|has_roots| [&[VERSION, has_roots, has_roots], &[0; COMMIT_BYTES - 3][..]].concat()).to_vec()
}
