//! Memory and CPU time of a gateway process, read from `/proc` (Linux).

use std::fs;

use crate::Gateway;

/// Sum of `Private_Clean` and `Private_Dirty` of a process.
pub fn private_bytes(pid: u32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let private = text.lines().filter_map(|line| line.strip_prefix("Private_"));
    let kilobytes = private.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kilobytes.sum::<u64>() * 1_024
}

/// CPU time used by a gateway so far, user and system.
pub fn cpu_seconds(gateway: &Gateway) -> f64 {
    let text = fs::read_to_string(format!("/proc/{}/stat", gateway.pid())).unwrap();
    let (_, after) = text.rsplit_once(") ").unwrap();
    let ticks: f64 =
        after.split(' ').skip(11).take(2).map(|field| field.parse::<f64>().unwrap()).sum();
    ticks / rustix::param::clock_ticks_per_second() as f64
}

/// Bytes that a gateway has caused to be written to disk so far.
pub fn written_bytes(gateway: &Gateway) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/io", gateway.pid())).unwrap();
    text.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}
