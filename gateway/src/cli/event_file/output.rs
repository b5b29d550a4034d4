//! Where exported events go: standard output, or a file that appears only when it is complete.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

use super::compression::{Compression, Encoder};
use crate::filesystem;

pub struct EventOutput {
    encoder: Encoder<Box<dyn Write>>,
    /// The temporary file, which is deleted when dropped, and its final path.
    draft: Option<(NamedTempFile, PathBuf)>,
}

impl EventOutput {
    pub fn stdout() -> Self {
        Self { encoder: Encoder::Plain(Box::new(io::stdout())), draft: None }
    }

    /// Compresses by the file's extension.
    pub fn create(path: &Path) -> io::Result<Self> {
        let compression = Compression::of_name(path)?;
        // Pipes and devices must not be replaced.
        let (file, draft) = if path.exists() && !path.is_file() {
            (File::create(path)?, None)
        } else {
            let path = std::path::absolute(filesystem::real_path(path))?;
            let folder = path.parent().unwrap_or(&path).canonicalize()?;
            let draft = NamedTempFile::with_prefix_in(".export-", folder)?;
            (draft.as_file().try_clone()?, Some((draft, path)))
        };
        Ok(Self { encoder: Encoder::new(compression, Box::new(file) as Box<dyn Write>)?, draft })
    }

    pub fn write(&mut self, lines: &str) -> io::Result<()> {
        self.encoder.write_all(lines.as_bytes())
    }

    pub fn finish(self) -> io::Result<()> {
        self.encoder.finish()?.flush()?;
        let Some((draft, path)) = self.draft else { return Ok(()) };
        filesystem::flush(draft.as_file())?;
        draft.persist(&path)?;
        filesystem::flush_name(&path)
    }
}
