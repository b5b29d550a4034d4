//! The file that starts the gateway at login: a systemd user unit, a launchd agent, or a script in the Startup
//! folder of Windows. The first two are those of the packages, with another command line.

use std::path::{Path, PathBuf};

const UNIT: &str = include_str!("../../../config/packaging/systemd/user/nostr-gateway.service");
const AGENT: &str = include_str!("../../../config/packaging/launchd/local.nostr-gateway.plist");
const AGENT_LABEL: &str = "local.nostr-gateway";
const AGENT_ARGUMENTS: &str =
    "    <string>/usr/local/bin/nostr-gateway</string>\n    <string>run</string>\n  </array>\n";

/// A comment in each file. Files without it belong to the user.
pub const MARK: &str = "Written by nostr-gateway autostart";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    Linux,
    MacOs,
    Windows,
}

impl System {
    pub fn current() -> Option<Self> {
        match std::env::consts::OS {
            "linux" => Some(Self::Linux),
            "macos" => Some(Self::MacOs),
            "windows" => Some(Self::Windows),
            _ => None,
        }
    }
}

/// The paths of the entry on one system.
pub struct Entry {
    system: System,
    pub file: PathBuf,
    /// The link that `systemctl --user enable` would create.
    pub link: Option<PathBuf>,
    /// launchd discards the output of an agent without a log file.
    pub log: Option<PathBuf>,
}

impl Entry {
    /// `config_dir` is `~/.config`, or `%APPDATA%` on Windows.
    pub fn new(system: System, home: &Path, config_dir: &Path) -> Self {
        let (file, link, log) = match system {
            System::Linux => {
                let units = config_dir.join("systemd/user");
                let link = units.join("default.target.wants/nostr-gateway.service");
                (units.join("nostr-gateway.service"), Some(link), None)
            }
            System::MacOs => {
                let file = home.join(format!("Library/LaunchAgents/{AGENT_LABEL}.plist"));
                (file, None, Some(home.join("Library/Logs/nostr-gateway.log")))
            }
            System::Windows => {
                let mut file = config_dir.to_owned();
                file.extend(["Microsoft", "Windows", "Start Menu", "Programs", "Startup"]);
                (file.join("nostr-gateway.cmd"), None, None)
            }
        };
        Self { system, file, link, log }
    }

    /// The content of the file, for the words `PROGRAM run OPTIONS…`, and the further `flags` that only `run` takes.
    ///
    /// # Errors
    /// When a path cannot be written in such a file.
    pub fn text(&self, words: &[PathBuf], flags: &[String]) -> Result<String, String> {
        let words = words.iter().map(PathBuf::as_path).chain(flags.iter().map(Path::new));
        let words = words.map(plain).collect::<Result<Vec<_>, _>>()?;
        Ok(match self.system {
            System::Linux => unit(&words, flags.len()),
            System::MacOs => agent(&words, self.log.as_deref().map_or(Ok("/dev/null"), plain)?),
            System::Windows => script(&words),
        })
    }

    /// Whether this text is an entry for another data directory.
    pub fn starts_other(&self, text: &str, data_dir: &Path) -> bool {
        let path = data_dir.to_string_lossy();
        let argument = match self.system {
            System::Linux => unit_argument(&path),
            System::MacOs => agent_string(&path),
            System::Windows => script_word(&path),
        };
        text.contains(MARK) && !text.contains(&argument)
    }

    pub fn how_to_start(&self) -> String {
        match self.system {
            System::Linux => {
                "run: systemctl --user daemon-reload && systemctl --user start nostr-gateway"
                    .to_owned()
            }
            System::MacOs => format!(
                "run: launchctl bootstrap gui/$(id -u) ~/Library/LaunchAgents/{AGENT_LABEL}.plist"
            ),
            System::Windows => "open that file".to_owned(),
        }
    }

    pub fn how_to_stop(&self) -> String {
        match self.system {
            System::Linux => "stop it with: systemctl --user stop nostr-gateway".to_owned(),
            System::MacOs => format!("stop it with: launchctl bootout gui/$(id -u)/{AGENT_LABEL}"),
            System::Windows => "press Ctrl-C in its window".to_owned(),
        }
    }
}

fn plain(path: &Path) -> Result<&str, String> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    text.ok_or_else(|| {
        format!("{path:?} is not UTF-8 or has control characters; choose another path")
    })
}

/// Quotes as in systemd.service(5).
fn unit_word(word: &str) -> String {
    format!("\"{}\"", word.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%"))
}

/// systemd expands variables in arguments, but not in the path of the program.
fn unit_argument(word: &str) -> String {
    unit_word(word).replace('$', "$$")
}

fn unit(words: &[&str], flag_count: usize) -> String {
    let quote = |(index, word): (usize, &&str)| {
        if index == 0 { unit_word(word) } else { unit_argument(word) }
    };
    let quoted = Vec::from_iter(words.iter().enumerate().map(quote));
    let start = quoted.join(" ");
    let reload =
        quoted[..quoted.len() - flag_count].join(" ").replacen(" \"run\"", " config reload", 1);
    let lines = UNIT.lines().map(|line| match line.split_once('=') {
        Some(("ExecStart", _)) => format!("ExecStart={start}\n"),
        Some(("ExecReload", _)) => format!("ExecReload={reload}\n"),
        _ => format!("{line}\n"),
    });
    format!("# {MARK}\n{}", lines.collect::<String>())
}

fn agent_string(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    format!("<string>{text}</string>\n")
}

fn agent(words: &[&str], log: &str) -> String {
    let mut own =
        words.iter().map(|word| "    ".to_owned() + &agent_string(word)).collect::<String>();
    own += &format!(
        "  </array>\n  <!-- {MARK} -->\n  <key>StandardErrorPath</key>\n  {}",
        agent_string(log)
    );
    AGENT.replace(AGENT_ARGUMENTS, &own)
}

fn script_word(word: &str) -> String {
    // A backslash before the closing quote would escape it.
    let backslashes = &word[word.trim_end_matches('\\').len()..];
    format!("\"{}{backslashes}\"", word.replace('%', "%%"))
}

/// The gateway gets a minimized window, which shows its log and takes Ctrl-C. Code page 65001 is UTF-8.
fn script(words: &[&str]) -> String {
    let command = words.iter().copied().map(script_word).collect::<Vec<_>>().join(" ");
    format!("@rem {MARK}\r\n@chcp 65001 >nul\r\n@start \"nostr-gateway\" /min {command}\r\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(system: System) -> Entry {
        Entry::new(system, Path::new("/me"), Path::new("/me/config"))
    }

    fn text(system: System, program: &str, data_dir: &str) -> Result<String, String> {
        entry(system).text(&[program, "run", "--data-dir", data_dir].map(PathBuf::from), &[])
    }

    #[test]
    fn the_unit_starts_and_reloads_the_same_gateway() {
        let file = Path::new("/me/config/systemd/user/nostr-gateway.service");
        assert_eq!(entry(System::Linux).file, file);
        let unit = text(System::Linux, "/my $bin/ng", r#"/100% "$a"\b"#).unwrap();
        let commands: Vec<_> = unit.lines().filter(|line| line.starts_with("Exec")).collect();
        let expected = [
            r#"ExecStart="/my $bin/ng" "run" "--data-dir" "/100%% \"$$a\"\\b""#,
            r#"ExecReload="/my $bin/ng" config reload "--data-dir" "/100%% \"$$a\"\\b""#,
        ];
        assert_eq!(commands, expected);
        assert!(unit.contains("\nWantedBy=default.target\n"), "the link is for this target");
    }

    #[cfg(unix)]
    #[test]
    fn the_agent_has_escaped_arguments_and_a_log() {
        let file = Path::new("/me/Library/LaunchAgents/local.nostr-gateway.plist");
        assert_eq!(entry(System::MacOs).file, file);
        let agent = text(System::MacOs, "/bin/ng", "/a&<b>").unwrap().replace([' ', '\n'], "");
        for expected in [
            "<key>Label</key><string>local.nostr-gateway</string>",
            "<array><string>/bin/ng</string><string>run</string><string>--data-dir</string>\
             <string>/a&amp;&lt;b&gt;</string></array>",
            "<key>StandardErrorPath</key><string>/me/Library/Logs/nostr-gateway.log</string>",
        ] {
            assert!(agent.contains(expected), "{agent}");
        }
    }

    #[test]
    fn the_script_quotes_for_cmd() {
        let file = "/me/config/Microsoft/Windows/Start Menu/Programs/Startup/nostr-gateway.cmd";
        assert_eq!(entry(System::Windows).file, Path::new(file));
        let script = text(System::Windows, r"C:\Zoë & Al\ng.exe", r"D:\100%\").unwrap();
        let start =
            r#"@start "nostr-gateway" /min "C:\Zoë & Al\ng.exe" "run" "--data-dir" "D:\100%%\\""#;
        assert!(script.ends_with(&format!("\r\n@chcp 65001 >nul\r\n{start}\r\n")), "{script}");
    }

    #[test]
    fn a_path_cannot_add_lines() {
        for system in [System::Linux, System::MacOs, System::Windows] {
            assert!(text(system, "/bin/ng", "/a\nExecStart=/b").is_err());
        }
    }

    #[test]
    fn the_entry_of_another_data_directory_is_recognized() {
        for system in [System::Linux, System::MacOs, System::Windows] {
            let paths = ["/data/first", "/data", "/first", "/data/second", "/R&D/100% $a"];
            for own in paths {
                let text = text(system, "/bin/gateway", own).unwrap();
                let is_other = |path| entry(system).starts_other(&text, Path::new(path));
                assert_eq!(paths.map(is_other), paths.map(|path| path != own), "{system:?} {own}");
            }
        }
    }
}
