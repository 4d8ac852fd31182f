//! Finds newlines in task output with libc, because a byte loop is slower than writing the output to a file.

/// Returns the index of the first newline.
pub fn first_newline(data: &[u8]) -> Option<usize> {
    find_newline(data, libc::memchr)
}

/// Returns the index of the last newline.
pub fn last_newline(data: &[u8]) -> Option<usize> {
    find_newline(data, libc::memrchr)
}

type SearchFn = unsafe extern "C" fn(*const libc::c_void, libc::c_int, libc::size_t) -> *mut libc::c_void;

fn find_newline(data: &[u8], search: SearchFn) -> Option<usize> {
    if data.is_empty() {
        return None;
    }
    // SAFETY: both functions read only within the slice and return null or a pointer into it.
    let found = unsafe { search(data.as_ptr().cast(), b'\n'.into(), data.len()) };
    (!found.is_null()).then(|| found.addr() - data.as_ptr().addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_first_and_last_newline() {
        for (data, first, last) in
            [("", None, None), ("a\0b", None, None), ("\n", Some(0), Some(0)), ("a\n\0\nb", Some(1), Some(3))]
        {
            assert_eq!((first_newline(data.as_bytes()), last_newline(data.as_bytes())), (first, last), "{data:?}");
        }
    }
}
