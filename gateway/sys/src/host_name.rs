//! The name of this machine.

#[cfg(unix)]
#[allow(unsafe_code, reason = "the standard library does not offer it")]
pub fn get() -> Option<String> {
    let mut name = [0_u8; 256];
    // SAFETY: it writes at most this many bytes. After a failure the name is empty.
    unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) };
    let name = std::ffi::CStr::from_bytes_until_nul(&name).ok()?.to_str().ok()?;
    if name.is_empty() { None } else { Some(name.to_owned()) }
}

#[cfg(not(unix))]
pub fn get() -> Option<String> {
    std::env::var("COMPUTERNAME").ok()
}
