//! Finds out which table each page of a damaged database belongs to, and which pages are free.
//!
//! A free page still holds the rows that it once had: deleted events, and earlier audiences. So a page counts
//! as in use only if a b-tree leads to it, the pointer map of `auto_vacuum` says so, or it is missing from a
//! complete free list.

use std::collections::{BTreeMap, HashMap, HashSet};

use rusqlite::types::Value;

use super::{
    btree::{Node, Record},
    bytes::u32_at,
    pages::Pages,
};

/// The root page of the schema.
const SCHEMA: u32 = 1;
/// No b-tree of SQLite is deeper.
const MAX_DEPTH: usize = 20;

/// What a page is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// Part of the b-tree with this root.
    Tree(u32),
    /// In use, by an unknown b-tree.
    Orphan,
    /// It may be free.
    Unknown,
    Free,
}

/// An entry of the pointer map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pointer {
    Root,
    Free,
    Overflow,
    ChildOf(u32),
}

pub(super) struct Survey {
    pub pages: Pages,
    /// The root pages of tables and indexes, by their names.
    roots: BTreeMap<String, u32>,
    pointers: HashMap<u32, Pointer>,
    free: HashSet<u32>,
    is_free_list_complete: bool,
    /// The root of each page that a walk has reached, even if the page is lost.
    trees: HashMap<u32, u32>,
}

impl Survey {
    pub fn new(pages: Pages) -> Self {
        let mut free = HashSet::new();
        let mut survey = Self {
            is_free_list_complete: read_free_list(&pages, &mut free).is_some(),
            pointers: read_pointer_map(&pages),
            roots: BTreeMap::new(),
            trees: HashMap::new(),
            free,
            pages,
        };
        survey.read_schema();
        survey
    }

    fn read_schema(&mut self) {
        let (mut numbers, is_whole) = self.walk(SCHEMA);
        if !is_whole {
            // Its rows are known by their form.
            let may_belong = |number: &u32| match self.use_of(*number) {
                Use::Tree(_) | Use::Unknown => true,
                Use::Orphan => !self.pointers.contains_key(number),
                Use::Free => false,
            };
            numbers.extend((1..=self.pages.count).filter(may_belong));
        }
        for node in numbers.into_iter().filter_map(|number| Node::read(&self.pages, number)) {
            if node.is_table_leaf() {
                for (name, root) in node.records(&self.pages).flatten().map_while(schema_row) {
                    self.roots.entry(name).or_insert(root);
                }
            }
        }
        self.roots.retain(|_, root| *root > SCHEMA);
    }

    /// Replaces lost rows of the schema with those of a new database, if it has the same layout. With
    /// `auto_vacuum`, the root pages depend only on the migrations.
    pub fn complete_schema(&mut self, expected: BTreeMap<String, u32>) {
        let is_same = |(name, root): (&String, &u32)| expected.get(name) == Some(root);
        if !self.roots.is_empty() && !self.pointers.is_empty() && self.roots.iter().all(is_same) {
            self.roots = expected;
        }
    }

    /// Assigns its pages to a table or index. Returns its root, and whether all of them can be read.
    pub fn find(&mut self, name: &str) -> Option<(u32, bool)> {
        let root = *self.roots.get(name)?;
        Some((root, self.walk(root).1))
    }

    /// The rows of a small table; `None` if any is lost.
    pub fn rows(&mut self, name: &str) -> Option<Vec<Record>> {
        let root = *self.roots.get(name)?;
        let (numbers, is_whole) = self.walk(root);
        let mut rows = Vec::new();
        for number in numbers {
            for row in Node::read(&self.pages, number)?.records(&self.pages) {
                rows.push(row?);
            }
        }
        is_whole.then_some(rows)
    }

    /// Returns the readable pages of a b-tree, and whether they are all.
    fn walk(&mut self, root: u32) -> (Vec<u32>, bool) {
        let (mut pending, mut seen) = (vec![root], HashSet::new());
        let (mut readable, mut is_whole) = (Vec::new(), true);
        while let Some(number) = pending.pop() {
            let is_own = seen.insert(number) && *self.trees.entry(number).or_insert(root) == root;
            match Node::read(&self.pages, number).filter(|_| is_own && !self.is_free(number)) {
                Some(node) => {
                    pending.extend(node.children());
                    readable.push(number);
                }
                None => is_whole = false,
            }
        }
        (readable, is_whole)
    }

    fn is_free(&self, number: u32) -> bool {
        self.free.contains(&number) || self.pointers.get(&number) == Some(&Pointer::Free)
    }

    pub fn use_of(&self, number: u32) -> Use {
        if self.is_free(number) {
            // If a b-tree leads to it, one of the two is outdated.
            return if self.trees.contains_key(&number) { Use::Unknown } else { Use::Free };
        }
        let mut ancestor = number;
        for _ in 0..MAX_DEPTH {
            match (self.trees.get(&ancestor), self.pointers.get(&ancestor)) {
                (Some(root), _) => return Use::Tree(*root),
                (None, Some(Pointer::ChildOf(parent))) => ancestor = *parent,
                (None, _) => break,
            }
        }
        if self.is_free_list_complete || self.pointers.contains_key(&number) {
            Use::Orphan
        } else {
            Use::Unknown
        }
    }
}

/// The name and the root page in a row of `sqlite_schema`.
fn schema_row(record: Record) -> Option<(String, u32)> {
    match record.values.as_slice() {
        [Value::Text(kind), Value::Text(name), Value::Text(_), Value::Integer(root), _]
            if ["table", "index", "trigger", "view"].contains(&kind.as_str()) =>
        {
            Some((name.clone(), u32::try_from(*root).ok()?))
        }
        _ => None,
    }
}

/// Collects the free pages. `None` if some may be missing.
fn read_free_list(pages: &Pages, free: &mut HashSet<u32>) -> Option<()> {
    let header = pages.header()?;
    let (last, mut trunk) = (u32_at(&header, 28)?, u32_at(&header, 32)?);
    while trunk != 0 {
        let page = pages.read(trunk)?;
        let leaf = |n: usize| u32_at(&page, 8 + 4 * n).filter(|leaf| (2..=last).contains(leaf));
        let leaves = (0..u32_at(&page, 4)? as usize).map(leaf).collect::<Option<Vec<_>>>()?;
        if !free.insert(trunk) {
            return None;
        }
        free.extend(leaves);
        trunk = u32_at(&page, 0)?;
    }
    (free.len() == u32_at(&header, 36)? as usize).then_some(())
}

/// Reads the pages of the pointer map that have only valid entries. So it is empty without `auto_vacuum`,
/// which a lost header does not tell.
fn read_pointer_map(pages: &Pages) -> HashMap<u32, Pointer> {
    let read = |map: u32| {
        let (page, mut entries) = (pages.read(map)?, Vec::new());
        for (entry, number) in page.as_chunks::<5>().0.iter().zip(map.checked_add(1)?..=u32::MAX) {
            let pointer = match (entry[0], u32_at(entry, 1)?) {
                (0, 0) => continue,
                (1, 0) => Pointer::Root,
                (2, 0) => Pointer::Free,
                (3 | 4, 1..) => Pointer::Overflow,
                (5, parent @ 1..) => Pointer::ChildOf(parent),
                _ => return None,
            };
            entries.push((number, pointer));
        }
        Some(entries)
    };
    (2..=pages.count).step_by(pages.size / 5 + 1).filter_map(read).flatten().collect()
}
