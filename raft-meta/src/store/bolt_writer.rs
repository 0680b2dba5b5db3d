//! Writes a bbolt file sequentially. `bolt` describes the format.
//!
//! A tree *node* is a page with its overflow pages. Each node is written once it is full, so children precede
//! their parents and only one node per level is in memory. Only the two meta pages depend on what follows them.

use bytes::Bytes;

use super::bolt::{BRANCH, ELEMENT_BYTES, HEAD_BYTES, LEAF, MAGIC, VERSION, fnv};

const PAGE_BYTES: usize = 4_096;
/// The rest of a node's last page is wasted, so a node spans several pages.
const NODE_BYTES: usize = 16 << 10;
/// The kinds of pages outside the trees.
const META: u16 = 4;
const FREE_LIST: u16 = 0x10;
const FREE_LIST_PAGE: u64 = 2;
/// The flag of an element whose value names a bucket.
const IS_BUCKET: u32 = 1;
/// bbolt panics when it deletes below a branch with fewer children.
const MIN_CHILDREN: usize = 2;

pub(super) type Element = (Vec<u8>, Bytes);

/// What the meta pages record about the rest of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Shape {
    root: u64,
    pages: u64,
}

impl Shape {
    pub(super) fn bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// The elements of a node that has not been written yet. In a branch, each value is the id of a child.
#[derive(Default)]
struct Level {
    elements: Vec<Element>,
    bytes: usize,
}

fn bytes_of((key, value): &Element) -> usize {
    ELEMENT_BYTES + key.len() + value.len()
}

/// The bytes that follow the element headers for `element`. In a branch, the value is part of the header.
fn data_bytes((key, value): &Element, is_leaf: bool) -> usize {
    if is_leaf { key.len() + value.len() } else { key.len() }
}

/// Encodes the body of a node: a header for each element, followed by the keys and values.
fn encode_elements(elements: &[Element], is_leaf: bool, flags: u32, out: &mut Vec<u8>) {
    // The distance from the current element's header to its key.
    let mut distance = elements.len() * ELEMENT_BYTES;
    for element @ (key, value) in elements {
        let [to_key, key_bytes, value_bytes] = [distance, key.len(), value.len()]
            .map(|length| u32::try_from(length).expect("a row has less than 4 GiB").to_le_bytes());
        let fields: &[&[u8]] = if is_leaf {
            &[&flags.to_le_bytes(), &to_key, &key_bytes, &value_bytes]
        } else {
            &[&to_key, &key_bytes, value]
        };
        for field in fields {
            out.extend_from_slice(field);
        }
        distance = distance + data_bytes(element, is_leaf) - ELEMENT_BYTES;
    }
    for (key, value) in elements {
        out.extend_from_slice(key);
        if is_leaf {
            out.extend_from_slice(value);
        }
    }
}

pub(super) struct BoltWriter {
    /// Output that has not been taken yet. `None` if pages are only counted.
    out: Option<Vec<u8>>,
    taken_pages: u64,
    next_page: u64,
    /// The levels of the current bucket, from the leaf up.
    levels: Vec<Level>,
    /// The finished buckets, each with its root page.
    buckets: Vec<(&'static str, u64)>,
}

impl BoltWriter {
    /// Creates a writer that produces no bytes and only computes the shape.
    pub(super) fn measuring() -> Self {
        Self::begin(Shape::default(), None)
    }

    /// `shape` must come from a measuring writer that received the same calls.
    pub(super) fn new(shape: Shape) -> Self {
        Self::begin(shape, Some(Vec::new()))
    }

    fn begin(shape: Shape, out: Option<Vec<u8>>) -> Self {
        let mut writer = Self { out, taken_pages: 0, next_page: 0, levels: Vec::new(), buckets: Vec::new() };
        for transaction in 0..2 {
            let mut meta = [MAGIC, VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
            meta.extend(
                [shape.root, 0, FREE_LIST_PAGE, shape.pages, transaction].map(u64::to_le_bytes).concat(),
            );
            meta.extend(fnv(&meta).to_le_bytes());
            writer.write_node(META, 0, meta.len(), |out| out.extend(meta));
        }
        writer.write_node(FREE_LIST, 0, 0, |_| ());
        writer
    }

    /// Adds an element to the current bucket. Keys must be in ascending order.
    pub(super) fn put(&mut self, key: Vec<u8>, value: Bytes) {
        self.push(0, (key, value));
    }

    /// Finishes a bucket with the elements that were added since the previous one.
    pub(super) fn end_bucket(&mut self, name: &'static str) {
        let mut depth = 0;
        while depth + 1 < self.levels.len() {
            self.pass_up(depth, self.levels[depth].elements.len());
            depth += 1;
        }
        let top = std::mem::take(&mut self.levels).pop().unwrap_or_default();
        let root = self.write_elements(depth, 0, &top.elements);
        self.buckets.push((name, root));
    }

    /// Writes the root bucket, which lists the other buckets and is the last node.
    pub(super) fn end(&mut self) -> Shape {
        self.buckets.sort_unstable();
        let mut elements: Vec<Element> = Vec::with_capacity(self.buckets.len());
        for &(name, root) in &self.buckets {
            // The value is the id of the root page and a sequence number.
            elements.push((name.into(), [root, 0].map(u64::to_le_bytes).concat().into()));
        }
        Shape { root: self.write_elements(0, IS_BUCKET, &elements), pages: self.next_page }
    }

    /// How many bytes were written since the last [`take`](Self::take).
    pub(super) fn ready_bytes(&self) -> usize {
        (self.next_page - self.taken_pages) as usize * PAGE_BYTES
    }

    pub(super) fn taken_bytes(&self) -> u64 {
        self.taken_pages * PAGE_BYTES as u64
    }

    /// The next bytes of the file.
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.taken_pages = self.next_page;
        let Some(out) = &mut self.out else { return Vec::new() };
        // The next piece will be about as long.
        std::mem::replace(out, Vec::with_capacity(out.len() + 2 * NODE_BYTES))
    }

    fn push(&mut self, depth: usize, element: Element) {
        if depth == self.levels.len() {
            self.levels.push(Level::default());
        }
        let Level { elements, bytes } = &self.levels[depth];
        // A branch holds children back, so that with `element` the last branch of its level has enough.
        let min_elements = if depth == 0 { 1 } else { MIN_CHILDREN };
        let held_back = min_elements - 1;
        if elements.len() >= min_elements + held_back && HEAD_BYTES + bytes + bytes_of(&element) > NODE_BYTES
        {
            self.pass_up(depth, elements.len() - held_back);
        }
        self.levels[depth].bytes += bytes_of(&element);
        self.levels[depth].elements.push(element);
    }

    /// Writes the first `count` elements of a level as a node, and adds that to its parent.
    fn pass_up(&mut self, depth: usize, count: usize) {
        let level = &mut self.levels[depth];
        let mut elements: Vec<Element> = level.elements.drain(..count).collect();
        level.bytes = level.elements.iter().map(bytes_of).sum();
        let id = self.write_elements(depth, 0, &elements);
        self.push(depth + 1, (elements.swap_remove(0).0, Bytes::copy_from_slice(&id.to_le_bytes())));
    }

    fn write_elements(&mut self, depth: usize, flags: u32, elements: &[Element]) -> u64 {
        assert!(depth == 0 || elements.len() >= MIN_CHILDREN, "a branch has {} children", elements.len());
        let is_leaf = depth == 0;
        let kind = if is_leaf { LEAF } else { BRANCH };
        let bytes = elements.iter().map(|element| ELEMENT_BYTES + data_bytes(element, is_leaf)).sum();
        self.write_node(kind, elements.len() as u16, bytes, |out| {
            encode_elements(elements, is_leaf, flags, out)
        })
    }

    /// Writes a node with a body of `bytes`, and returns its id.
    fn write_node(
        &mut self,
        kind: u16,
        count: u16,
        bytes: usize,
        write_body: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        let id = self.next_page;
        let pages = (HEAD_BYTES + bytes).div_ceil(PAGE_BYTES);
        if let Some(out) = &mut self.out {
            let end = out.len() + pages * PAGE_BYTES;
            out.extend(id.to_le_bytes());
            out.extend([kind, count].map(u16::to_le_bytes).as_flattened());
            out.extend((pages as u32 - 1).to_le_bytes());
            write_body(out);
            out.resize(end, 0);
        }
        self.next_page += pages as u64;
        id
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::super::bolt::Bolt;
    use super::*;

    fn file_of(buckets: &[(&'static str, Vec<Element>)]) -> Vec<u8> {
        let write = |mut writer: BoltWriter| {
            for (name, elements) in buckets {
                elements.iter().cloned().for_each(|(key, value)| writer.put(key, value));
                writer.end_bucket(name);
            }
            (writer.end(), writer.take())
        };
        let (shape, file) = write(BoltWriter::new(write(BoltWriter::measuring()).0));
        assert_eq!(shape.bytes(), file.len() as u64);
        file
    }

    /// Counts the uses of each page below the node `id`. Returns its first key, and the height of its tree.
    fn walk<'a>(file: &'a [u8], id: usize, uses: &mut [u32]) -> (&'a [u8], usize) {
        let page = &file[id * PAGE_BYTES..];
        let number =
            |at: usize, bytes| page[at..][..bytes].iter().rfold(0, |sum, byte| sum << 8 | usize::from(*byte));
        uses[id..=id + number(12, 4)].iter_mut().for_each(|count| *count += 1);
        let (is_leaf, mut first, mut height) = (number(8, 2) == usize::from(LEAF), None, 0);
        assert!(is_leaf || number(10, 2) >= 2);
        for at in (HEAD_BYTES..).step_by(ELEMENT_BYTES).take(number(10, 2)) {
            let fields = if is_leaf { at + 4 } else { at };
            let start = at + number(fields, 4);
            let key = &page[start..][..number(fields + 4, 4)];
            if !is_leaf {
                let below = walk(file, number(at + 8, 8), uses);
                assert_eq!(below.0, key);
                height = below.1;
            } else if number(at, 4) == IS_BUCKET as usize {
                height = height.max(walk(file, number(start + key.len(), 8), uses).1);
            }
            first.get_or_insert(key);
        }
        (first.unwrap_or_default(), height + 1)
    }

    #[test]
    fn what_is_written_is_read_back_from_trees_that_have_each_page_once() {
        let mut highest = 0;
        for seed in 0..60 {
            let mut dice = SmallRng::seed_from_u64(seed);
            // Long keys make high trees of few elements.
            let buckets = ["key", "auth", "meta"].map(|name| {
                let mut most = || [1, 100, 3_000, 20_000][dice.random_range(0..4)];
                let (key_bytes, value_bytes, count) = (most(), most(), dice.random_range(0..60_u32));
                let element = |number: u32| {
                    let key = [&number.to_be_bytes()[..], &vec![1; dice.random_range(0..key_bytes)]].concat();
                    (key, vec![number as u8; dice.random_range(0..value_bytes)].into())
                };
                (name, (0..count).map(element).collect::<Vec<_>>())
            });
            let file = file_of(&buckets);
            let mut bolt = Bolt::open(Cursor::new(&file), file.len() as u64).unwrap();
            for (name, elements) in &buckets {
                let read = bolt.bucket(name).unwrap().unwrap().map(Result::unwrap);
                assert!(read.map(|(key, value)| (key.to_vec(), value)).eq(elements.clone()), "seed {seed}");
            }
            let mut uses = vec![0; file.len() / PAGE_BYTES];
            highest = highest.max(walk(&file, uses.len() - 1, &mut uses).1);
            assert!(uses[3..].iter().all(|count| *count == 1), "seed {seed}");
        }
        assert!(highest > 4, "{highest}");
    }
}
