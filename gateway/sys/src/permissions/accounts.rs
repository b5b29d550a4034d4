//! The users and groups of this system, as listed in its files.

use std::{cell::OnceCell, fs};

/// The owner shown for files of users who do not exist in this user namespace.
const UNMAPPED: u32 = 65_534;

/// The sources in nsswitch.conf that are local files.
const LOCAL_SOURCES: [&str; 5] = ["files", "compat", "db", "altfiles", "extrausers"];

/// Decides which users are trusted, and which groups have other members.
pub struct Accounts {
    trusted: Vec<u32>,
    /// Read when a file belongs neither to a trusted user nor to root, which is rare.
    known: OnceCell<Known>,
}

/// The contents of the files.
#[derive(Default)]
struct Known {
    users: Vec<User>,
    /// Group ids and the names of members.
    groups: Vec<(u32, Vec<String>)>,
    /// There may be more users and groups elsewhere, for example in LDAP.
    has_more: bool,
    /// This user namespace lacks some users.
    is_partial: bool,
}

struct User {
    name: String,
    id: u32,
    group: u32,
}

impl Accounts {
    /// Trusts root and this user.
    pub fn new(own: u32) -> Self {
        Self { trusted: vec![own], known: OnceCell::new() }
    }

    #[cfg(test)]
    pub fn parse(own: u32, users: &str, groups: &str, sources: &str) -> Self {
        Self { trusted: vec![own], known: Known::parse(users, groups, sources).into() }
    }

    pub fn trust(&mut self, user: u32) {
        self.trusted.push(user);
    }

    /// Whether a user is harmless: trusted, or without an account here. Volumes in containers often belong
    /// to such users, because a container has its own accounts.
    pub fn trusts(&self, user: u32) -> bool {
        is_system(user) || self.trusted.contains(&user) || !self.known().has_user(user)
    }

    /// Whether a group can have members other than trusted users and the file's owner. Many systems give
    /// each user a private group that can write to all files of that user.
    pub fn is_shared(&self, group: u32, owner: u32) -> bool {
        if is_system(group) {
            return false;
        }
        let known = self.known();
        let is_other = |user: &User| user.id != owner && !self.trusts(user.id);
        let names_other = |name: &String| {
            let user = known.users.iter().find(|user| user.name == *name);
            user.map_or(known.has_more, is_other)
        };
        let listed = known.groups.iter().find(|(id, _)| *id == group);
        known.users.iter().any(|user| user.group == group && is_other(user))
            || listed.map_or(known.has_more, |(_, members)| members.iter().any(names_other))
    }

    /// The login name of a user, or the number if there is none. `chown` accepts both.
    pub fn login(&self, user: u32) -> String {
        let found = self.known().users.iter().find(|known| known.id == user);
        found.map_or_else(|| user.to_string(), |known| known.name.clone())
    }

    /// Describes a user in a message.
    pub fn name(&self, user: u32) -> String {
        format!("the user {}", self.login(user))
    }

    fn known(&self) -> &Known {
        self.known.get_or_init(Known::read)
    }
}

/// Whether a user or group has the rights of root, or belongs to the operating system.
fn is_system(id: u32) -> bool {
    // Members of macOS's group admin may become root. Android runs apps as users from 10000 on.
    id == 0 || cfg!(target_os = "macos") && id == 80 || cfg!(target_os = "android") && id < 10_000
}

impl Known {
    fn read() -> Self {
        let text = |path: &str| {
            let bytes = fs::read(path).unwrap_or_default();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let sources = text("/etc/nsswitch.conf");
        let mut known = Self::parse(&text("/etc/passwd"), &text("/etc/group"), &sources);
        if !cfg!(target_os = "linux") {
            // The files may list a group without its members.
            known.groups.clear();
            known.has_more = true;
        }
        let map = text("/proc/self/uid_map");
        known.is_partial = map.split_whitespace().nth(2).is_some_and(|n| n != "4294967295");
        known
    }

    fn parse(users: &str, groups: &str, sources: &str) -> Self {
        let fields = |line: &str| line.split(':').map(str::to_owned).collect::<Vec<_>>();
        let users = users.lines().map(fields).filter_map(|line| {
            let (id, group) = (line.get(2)?.parse().ok()?, line.get(3)?.parse().ok()?);
            Some(User { name: line.into_iter().next()?, id, group })
        });
        let groups = groups.lines().map(fields).filter_map(|line| {
            let members = line.get(3)?.split(',').map(str::trim).filter(|name| !name.is_empty());
            Some((line.get(2)?.parse().ok()?, members.map(str::to_owned).collect()))
        });
        Self {
            users: users.collect(),
            groups: groups.collect(),
            has_more: has_others(sources),
            is_partial: false,
        }
    }

    fn has_user(&self, user: u32) -> bool {
        let is_listed = || self.users.iter().any(|known| known.id == user);
        !(self.is_partial && user == UNMAPPED) && (self.has_more || is_listed())
    }
}

/// Whether nsswitch.conf names sources of users or groups other than files.
fn has_others(sources: &str) -> bool {
    let lines = sources.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    let lines = lines.filter(|(what, _)| ["passwd", "group"].contains(&what.trim()));
    // Words in brackets are conditions, not sources.
    lines
        .flat_map(|(_, sources)| sources.split_whitespace())
        .any(|source| !source.starts_with('[') && !LOCAL_SOURCES.contains(&source))
}

#[cfg(test)]
mod tests {
    use super::*;

    const USERS: &str = "root:x:0:0:root:/root:/bin/sh\nme:x:1000:1000::/home/me:/bin/sh\n\
                         alice:x:1001:1001::/home/alice:/bin/sh\nbob:x:1002:100::/home/bob:/bin/sh\nbroken\n";
    const GROUPS: &str = "root:x:0:alice\nme:x:1000:\nusers:x:100:\nteam:x:200:me,alice\n\
                          backup:x:300:me, root\nstrange:x:400:ldap-user\n";

    #[test]
    fn users_without_an_account_are_trusted_if_all_accounts_are_known() {
        let local = "passwd: files # sss\ngroup: files [SUCCESS=merge] db\nhosts: files dns\n";
        let accounts = Accounts::parse(1000, USERS, GROUPS, local);
        for trusted in [0, 1000, 1234] {
            assert!(accounts.trusts(trusted), "{trusted}");
        }
        assert!(!accounts.trusts(1001));
        for private in [0, 1000, 300, 400, 999] {
            assert!(!accounts.is_shared(private, 1000), "{private}");
        }
        for shared in [100, 200, 1001] {
            assert!(accounts.is_shared(shared, 1000), "{shared}");
        }
        assert!(!accounts.is_shared(1001, 1001), "the owner alone");
        assert_eq!((accounts.login(1001), accounts.login(7)), ("alice".into(), "7".into()));

        let directory = Accounts::parse(1000, USERS, GROUPS, "passwd: files\ngroup: files sss\n");
        assert!(!directory.trusts(1234) && directory.trusts(1000));
        let shared = [400, 999, 1000].map(|group| directory.is_shared(group, 1000));
        assert_eq!(shared, [true, true, false]);
    }

    #[test]
    fn unmapped_owners_are_trusted_in_a_partial_namespace() {
        let users = "me:x:1000:1000::/:/bin/sh\nnobody:x:65534:65534::/:/usr/sbin/nologin\n";
        let mut accounts = Accounts::parse(1000, users, "nogroup:x:65534:\n", "");
        assert!(!accounts.trusts(UNMAPPED) && accounts.is_shared(UNMAPPED, 1000));
        accounts.known.get_mut().unwrap().is_partial = true;
        assert!(accounts.trusts(UNMAPPED) && !accounts.is_shared(UNMAPPED, 1000));
    }

    #[test]
    fn login_names_come_from_the_files_of_this_system() {
        let accounts = Accounts::new(1000);
        assert_eq!(accounts.login(0), "root");
        assert_eq!(accounts.login(987_654_321), "987654321");
    }
}
