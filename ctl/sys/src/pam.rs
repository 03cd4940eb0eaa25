// SPDX-License-Identifier: GPL-2.0
//! Runs the `account` stack of a PAM service. Its modules may change the calling process, so that should be a new one.

use libc::c_char;
use libc::c_int;
use libc::c_void;
use std::ffi::CStr;
use std::ffi::CString;
use std::io;
use std::mem::transmute;
use std::ptr;

/// From security/_pam_types.h.
const PAM_SUCCESS: c_int = 0;
const PAM_BUF_ERR: c_int = 5;
const PAM_TTY: c_int = 3;
const PAM_RHOST: c_int = 4;

/// `struct pam_message`
#[repr(C)]
struct Message {
    style: c_int,
    text: *const c_char,
}

/// `struct pam_conv`
#[repr(C)]
struct Conversation {
    function:
        unsafe extern "C" fn(c_int, *const *const Message, *mut *mut c_void, *mut c_void) -> c_int,
    data: *mut c_void,
}

type Handle = *mut c_void;
type Start =
    unsafe extern "C" fn(*const c_char, *const c_char, *const Conversation, *mut Handle) -> c_int;
type SetItem = unsafe extern "C" fn(Handle, c_int, *const c_char) -> c_int;
/// `pam_acct_mgmt` and `pam_end`
type Call = unsafe extern "C" fn(Handle, c_int) -> c_int;
type Strerror = unsafe extern "C" fn(Handle, c_int) -> *const c_char;

/// Collects what the modules say, and answers nothing.
///
/// # Safety
///
/// The arguments are those of pam_conv(3), and `said` points to a `Vec<String>` that nothing else borrows.
unsafe extern "C" fn listen(
    count: c_int,
    messages: *const *const Message,
    responses: *mut *mut c_void,
    said: *mut c_void,
) -> c_int {
    // SAFETY: Linux-PAM passes `count` pointers to messages with C strings, and frees the zeroed `struct pam_response`s.
    unsafe {
        for index in 0..count as usize {
            let text = CStr::from_ptr((**messages.add(index)).text).to_string_lossy();
            (*said.cast::<Vec<String>>()).push(text.trim().to_owned());
        }
        *responses = libc::calloc(count as usize, size_of::<(*mut c_char, c_int)>());
        match (*responses).is_null() {
            true => PAM_BUF_ERR,
            false => PAM_SUCCESS,
        }
    }
}

/// Returns why `service` would not admit `user`, who comes from `remote_host`; `None` if it would.
pub fn account_denial(
    service: &CStr,
    user: &str,
    remote_host: Option<&str>,
) -> io::Result<Option<String>> {
    let (user, remote_host) = (
        CString::new(user)?,
        remote_host.map(CString::new).transpose()?,
    );
    // SAFETY: The name is a C string. The library is never unloaded.
    let library = unsafe { libc::dlopen(c"libpam.so.0".as_ptr(), libc::RTLD_NOW) };
    let symbol = |name: &CStr| {
        // SAFETY: The handle is `dlopen`'s, and the name a C string.
        let address = (!library.is_null()).then(|| unsafe { libc::dlsym(library, name.as_ptr()) });
        let address = address.filter(|address| !address.is_null());
        address.ok_or_else(|| io::Error::other("cannot load libpam.so.0"))
    };
    // SAFETY: These are their types in security/pam_appl.h.
    let (start, set_item, acct_mgmt, strerror, end) = unsafe {
        (
            transmute::<*mut c_void, Start>(symbol(c"pam_start")?),
            transmute::<*mut c_void, SetItem>(symbol(c"pam_set_item")?),
            transmute::<*mut c_void, Call>(symbol(c"pam_acct_mgmt")?),
            transmute::<*mut c_void, Strerror>(symbol(c"pam_strerror")?),
            transmute::<*mut c_void, Call>(symbol(c"pam_end")?),
        )
    };
    let (mut said, mut handle) = (Vec::<String>::new(), ptr::null_mut());
    let conversation = Conversation {
        function: listen,
        data: ptr::from_mut(&mut said).cast(),
    };
    // SAFETY: `conversation` and `said` outlive the handle, which is used only between `pam_start` and `pam_end`. Items are
    // copied, and `pam_strerror` returns a static string.
    let (status, text) = unsafe {
        if start(service.as_ptr(), user.as_ptr(), &conversation, &mut handle) != PAM_SUCCESS {
            return Err(io::Error::other("cannot start PAM"));
        }
        // sshd sets both, and pam_access needs one.
        let mut status = set_item(handle, PAM_TTY, c"ssh".as_ptr());
        if let (PAM_SUCCESS, Some(host)) = (status, &remote_host) {
            status = set_item(handle, PAM_RHOST, host.as_ptr());
        }
        if status == PAM_SUCCESS {
            status = acct_mgmt(handle, 0);
        }
        let text = CStr::from_ptr(strerror(handle, status)).to_string_lossy();
        end(handle, status);
        (status, text.into_owned())
    };
    Ok((status != PAM_SUCCESS).then(|| said.pop().unwrap_or(text)))
}
