//! Wraps the Windows calls for access lists, which the standard library lacks. Access lists are passed as SDDL text.

#![allow(unsafe_code, reason = "Windows's own functions")]

use std::ffi::{OsStr, c_void};
use std::fs::File;
use std::io;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::io::{AsRawHandle, FromRawHandle, OwnedHandle};
use std::path::Path;
use std::ptr::null_mut;
use windows_sys::Win32::Foundation::{GENERIC_READ, GENERIC_WRITE, INVALID_HANDLE_VALUE, LocalFree};
use windows_sys::Win32::Security::Authorization::{
    ConvertSecurityDescriptorToStringSecurityDescriptorW, ConvertSidToStringSidW,
    ConvertStringSecurityDescriptorToSecurityDescriptorW, GetNamedSecurityInfoW, SDDL_REVISION_1, SE_FILE_OBJECT,
};
use windows_sys::Win32::Security::{
    DACL_SECURITY_INFORMATION, GetTokenInformation, SECURITY_ATTRIBUTES, SetFileSecurityW, TOKEN_QUERY, TOKEN_USER,
    TokenUser,
};
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, CREATE_NEW, CreateDirectoryW, CreateFileW, FILE_ATTRIBUTE_NORMAL,
    FILE_FLAG_OPEN_REPARSE_POINT, FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE, FILE_TYPE_PIPE,
    GetFileInformationByHandle, GetFileType,
};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

/// Memory that Windows has allocated for us. Null until a call has filled it in.
struct Allocation<T>(*mut T);

impl<T> Drop for Allocation<T> {
    fn drop(&mut self) {
        // SAFETY: the pointer is null, or comes from a Windows function whose documentation says to free it with LocalFree.
        unsafe { LocalFree(self.0.cast()) };
    }
}

impl Allocation<u16> {
    /// # Safety
    /// A Windows call must have filled this allocation with a null-terminated string.
    unsafe fn to_text(&self) -> String {
        // SAFETY: reading stops at the terminating null.
        let units = (0..).map(|index| unsafe { *self.0.add(index) }).take_while(|unit| *unit != 0);
        String::from_utf16_lossy(&units.collect::<Vec<_>>())
    }
}

/// The SID of this process's user.
pub fn current_user() -> io::Result<String> {
    let mut token = null_mut();
    // SAFETY: the pointer is valid. After success, the handle is ours to close.
    let token = unsafe {
        check(OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &mut token))?;
        OwnedHandle::from_raw_handle(token)
    };

    // The buffer is aligned for a TOKEN_USER, and has room for the user's SID of up to 68 bytes.
    let mut buffer = [0_u64; 32];
    let buffer_bytes = size_of_val(&buffer) as u32;
    let mut text = Allocation(null_mut());
    // SAFETY: after success, the buffer begins with a TOKEN_USER, which points into that buffer.
    unsafe {
        check(GetTokenInformation(token.as_raw_handle(), TokenUser, buffer.as_mut_ptr().cast(), buffer_bytes, &mut 0))?;
        check(ConvertSidToStringSidW((*buffer.as_ptr().cast::<TOKEN_USER>()).User.Sid, &mut text.0))?;
        Ok(text.to_text())
    }
}

/// Creates the file together with its access list, so no other user can open it before the secret is written.
pub fn create_file(path: &Path, list: &str) -> io::Result<File> {
    // Use the same flags as the standard library, so that the open file can be renamed and a link at `path` is not followed.
    const SHARING: u32 = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
    const FLAGS: u32 = FILE_ATTRIBUTE_NORMAL | FILE_FLAG_OPEN_REPARSE_POINT;

    let name = to_long_name(path)?;
    let descriptor = parse_descriptor(list)?;
    let attributes = to_attributes(&descriptor);

    // SAFETY: the name and the descriptor outlive the call. A valid handle is ours to close.
    unsafe {
        let handle = CreateFileW(
            name.as_ptr(),
            GENERIC_READ | GENERIC_WRITE,
            SHARING,
            &attributes,
            CREATE_NEW,
            FLAGS,
            null_mut(),
        );
        if handle == INVALID_HANDLE_VALUE { Err(io::Error::last_os_error()) } else { Ok(File::from_raw_handle(handle)) }
    }
}

pub fn create_folder(path: &Path, list: &str) -> io::Result<()> {
    let name = to_long_name(path)?;
    let descriptor = parse_descriptor(list)?;

    // SAFETY: the name and the descriptor outlive the call.
    check(unsafe { CreateDirectoryW(name.as_ptr(), &to_attributes(&descriptor)) })
}

pub fn read_access_list(path: &Path) -> io::Result<String> {
    let descriptor = read_descriptor(path)?;
    let mut text = Allocation(null_mut());

    // SAFETY: the descriptor is valid, and the text is read only after success.
    unsafe {
        check(ConvertSecurityDescriptorToStringSecurityDescriptorW(
            descriptor.0,
            SDDL_REVISION_1,
            DACL_SECURITY_INFORMATION,
            &mut text.0,
            null_mut(),
        ))?;
        Ok(text.to_text())
    }
}

pub fn copy_access_list(from: &Path, to: &Path) -> io::Result<()> {
    let descriptor = read_descriptor(from)?;
    let name = to_long_name(to)?;

    // SAFETY: the name and the descriptor outlive the call.
    check(unsafe { SetFileSecurityW(name.as_ptr(), DACL_SECURITY_INFORMATION, descriptor.0) })
}

pub fn read_file_information(file: &File) -> io::Result<BY_HANDLE_FILE_INFORMATION> {
    let mut information = BY_HANDLE_FILE_INFORMATION::default();

    // SAFETY: the handle is open, and the pointer is valid.
    check(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &mut information) })?;
    Ok(information)
}

pub fn is_pipe(file: &File) -> bool {
    // SAFETY: the handle is open.
    unsafe { GetFileType(file.as_raw_handle()) == FILE_TYPE_PIPE }
}

fn read_descriptor(path: &Path) -> io::Result<Allocation<c_void>> {
    // A link has its own access list, which says nothing about the target file.
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let name = to_wide(target.as_os_str())?;
    let mut descriptor = Allocation(null_mut());

    // SAFETY: the name outlives the call. The null pointers are for parts that we do not ask for.
    let code = unsafe {
        let none = null_mut();
        GetNamedSecurityInfoW(
            name.as_ptr(),
            SE_FILE_OBJECT,
            DACL_SECURITY_INFORMATION,
            none,
            none,
            null_mut(),
            null_mut(),
            &mut descriptor.0,
        )
    };
    if code == 0 { Ok(descriptor) } else { Err(io::Error::from_raw_os_error(code.cast_signed())) }
}

fn parse_descriptor(list: &str) -> io::Result<Allocation<c_void>> {
    let text = to_wide(list.as_ref())?;
    let mut descriptor = Allocation(null_mut());

    // SAFETY: the text outlives the call.
    check(unsafe {
        ConvertStringSecurityDescriptorToSecurityDescriptorW(
            text.as_ptr(),
            SDDL_REVISION_1,
            &mut descriptor.0,
            null_mut(),
        )
    })?;
    Ok(descriptor)
}

fn to_attributes(descriptor: &Allocation<c_void>) -> SECURITY_ATTRIBUTES {
    SECURITY_ATTRIBUTES {
        nLength: size_of::<SECURITY_ATTRIBUTES>() as u32,
        lpSecurityDescriptor: descriptor.0,
        bInheritHandle: 0,
    }
}

/// Converts a path to the form that may exceed 260 characters. The last part of the path need not exist.
fn to_long_name(path: &Path) -> io::Result<Vec<u16>> {
    let path = std::path::absolute(path)?;
    let long =
        path.parent().zip(path.file_name()).and_then(|(folder, name)| Some(folder.canonicalize().ok()?.join(name)));
    to_wide(long.unwrap_or(path).as_os_str())
}

fn to_wide(text: &OsStr) -> io::Result<Vec<u16>> {
    if text.encode_wide().any(|unit| unit == 0) {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    Ok(text.encode_wide().chain([0]).collect())
}

fn check(succeeded: i32) -> io::Result<()> {
    if succeeded == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
