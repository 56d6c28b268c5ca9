//! The C interface: converts between the program's pointers and Rust values. This is the only file with `unsafe`. It catches every panic,
//! so no panic unwinds into the program.
//!
//! Every function here has the same contract: a pointer is null, or valid for the length that comes with it.
#![allow(unsafe_code, reason = "programs call the module through C pointers")]
#![allow(unsafe_op_in_unsafe_fn, reason = "one contract covers every use of a pointer")]

use crate::config::Environment;
use crate::error::Result;
use crate::fork_guard::{self, without_fork};
use crate::module::{Purpose, SignResult};
use crate::process;
use crate::stack::run_on_own_stack;
use crate::token::{self, CRYPTOKI_VERSION, Token};
use cryptoki_sys::*;
use nix::libc;
use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

/// A length above this limit is a bug in the calling program, such as a negative `int`.
const DATA_BYTES_MAX: usize = i32::MAX as usize;
const TEMPLATE_ATTRIBUTES_MAX: usize = 1_024;
const ATTRIBUTE_BYTES_MAX: usize = 1 << 20;
const PARAMETER_BYTES_MAX: usize = 1_024;

/// This constant has the same value in glibc and musl.
const PTHREAD_CANCEL_DISABLE: c_int = 1;

unsafe extern "C" {
    fn pthread_setcancelstate(state: c_int, old_state: *mut c_int) -> c_int;
}

// aws-lc uses these allocator functions if the program defines them. With `RTLD_DEEPBIND`, aws-lc would then allocate memory with the C
// library, but pass that memory to the program's jemalloc. To prevent this, declare the functions as hidden weak symbols, which the linker
// resolves to null.
std::arch::global_asm!(
    ".irp name, sdallocx, OPENSSL_memory_alloc, OPENSSL_memory_free, OPENSSL_memory_get_size, OPENSSL_memory_realloc",
    ".weak \\name",
    ".hidden \\name",
    ".endr",
);

/// Runs one call, and logs its failure. After a panic the state may be inconsistent, so all later calls fail.
fn guard(call: impl FnOnce() -> Result<()>) -> CK_RV {
    static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
    if HAS_PANICKED.load(Ordering::Relaxed) {
        return CKR_GENERAL_ERROR;
    }

    // Disable thread cancellation during the call. A cancelled thread would unwind through `catch_unwind`, which aborts the process.
    let mut cancel_state = 0;
    // SAFETY: the pointer is to a local variable.
    unsafe { pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &mut cancel_state) };

    let run = || call().inspect_err(process::report).map_or_else(|error| error.code, |()| CKR_OK);
    let code = run_on_own_stack(|| {
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            CKR_GENERAL_ERROR
        })
    });

    // SAFETY: the pointer is to a local variable.
    unsafe { pthread_setcancelstate(cancel_state, &mut cancel_state) };
    code.unwrap_or(CKR_HOST_MEMORY)
}

/// Requires a pointer that is aligned and not null.
fn check<T>(pointer: *mut T) -> Result<*mut T> {
    if pointer.is_null() || !pointer.is_aligned() { Err(CKR_ARGUMENTS_BAD.into()) } else { Ok(pointer) }
}

/// Drop the returned slice before you write any output, because a program may pass the same buffer for input and output.
unsafe fn read_slice<'a, T>(pointer: *mut T, count: CK_ULONG, count_max: usize) -> Result<&'a [T]> {
    match count as usize {
        0 => Ok(&[]),
        count if count <= count_max => Ok(std::slice::from_raw_parts(check(pointer)?, count)),
        _ => Err(CKR_ARGUMENTS_BAD.into()),
    }
}

unsafe fn write_value<T>(pointer: *mut T, value: T) -> Result<()> {
    check(pointer)?.write(value);
    Ok(())
}

/// Writes a list of variable length. If the buffer is null, only the length is written (§5.2).
unsafe fn write_list<T: Copy>(items: &[T], buffer: *mut T, count: *mut CK_ULONG) -> Result<()> {
    check(count)?;
    let capacity = if buffer.is_null() { None } else { Some(count.read() as usize) };
    count.write(items.len() as CK_ULONG);

    match capacity {
        Some(capacity) if capacity < items.len() => return Err(CKR_BUFFER_TOO_SMALL.into()),
        Some(_) => check(buffer)?.copy_from_nonoverlapping(items.as_ptr(), items.len()),
        None => {}
    }
    Ok(())
}

/// Ignores the flags and the mutex functions that the program passes. The module always uses native locks and a short-lived thread for
/// DNS lookups, which work in every program.
unsafe extern "C" fn initialize(arguments: *mut c_void) -> CK_RV {
    guard(|| {
        if !arguments.is_null() {
            let given = check(arguments.cast::<CK_C_INITIALIZE_ARGS>())?.read();
            let others = [given.DestroyMutex, given.LockMutex, given.UnlockMutex];
            if !given.pReserved.is_null() || others.iter().any(|other| other.is_some() != given.CreateMutex.is_some()) {
                return Err(CKR_ARGUMENTS_BAD.into());
            }
        }

        let is_privileged = libc::getauxval(libc::AT_SECURE) != 0;
        without_fork(|| process::initialize(if is_privileged { Environment::Untrusted } else { Environment::Trusted }))
    })
}

extern "C" fn finalize(reserved: *mut c_void) -> CK_RV {
    guard(|| if reserved.is_null() { process::finalize() } else { Err(CKR_ARGUMENTS_BAD.into()) })
}

unsafe extern "C" fn get_info(info: *mut CK_INFO) -> CK_RV {
    guard(|| process::configured_module().and_then(|_| write_value(info, token::module_info())))
}

unsafe extern "C" fn get_slot_list(_: CK_BBOOL, slots: *mut CK_SLOT_ID, count: *mut CK_ULONG) -> CK_RV {
    guard(|| {
        let all = Token::ALL.map(Token::slot);
        write_list(if process::configured_module()?.is_some() { &all } else { &[] }, slots, count)
    })
}

unsafe extern "C" fn get_slot_info(slot: CK_SLOT_ID, info: *mut CK_SLOT_INFO) -> CK_RV {
    guard(|| process::token(slot).and_then(|_| write_value(info, token::slot_info())))
}

unsafe extern "C" fn get_token_info(slot: CK_SLOT_ID, info: *mut CK_TOKEN_INFO) -> CK_RV {
    guard(|| write_value(info, process::token(slot)?.info()))
}

unsafe extern "C" fn get_mechanism_list(slot: CK_SLOT_ID, list: *mut CK_MECHANISM_TYPE, count: *mut CK_ULONG) -> CK_RV {
    guard(|| {
        let ids: Vec<_> = process::token(slot)?.mechanisms().map(|mechanism| mechanism.id).collect();
        write_list(&ids, list, count)
    })
}

unsafe extern "C" fn get_mechanism_info(
    slot: CK_SLOT_ID,
    id: CK_MECHANISM_TYPE,
    info: *mut CK_MECHANISM_INFO,
) -> CK_RV {
    guard(|| write_value(info, process::token(slot)?.mechanism_info(id)?))
}

unsafe extern "C" fn open_session(
    slot: CK_SLOT_ID,
    flags: CK_FLAGS,
    _: *mut c_void,
    _: CK_NOTIFY,
    session: *mut CK_SESSION_HANDLE,
) -> CK_RV {
    guard(|| {
        let token = process::token(slot)?;
        write_value(check(session)?, process::module()?.open_session(token, flags)?)
    })
}

extern "C" fn close_session(session: CK_SESSION_HANDLE) -> CK_RV {
    guard(|| process::module()?.close_session(session))
}

extern "C" fn close_all_sessions(slot: CK_SLOT_ID) -> CK_RV {
    guard(|| process::token(slot).and_then(|token| process::module().map(|module| module.close_all_sessions(token))))
}

unsafe extern "C" fn get_session_info(session: CK_SESSION_HANDLE, info: *mut CK_SESSION_INFO) -> CK_RV {
    guard(|| write_value(info, process::module()?.session_info(session)?))
}

extern "C" fn login(session: CK_SESSION_HANDLE, user: CK_USER_TYPE, _: *mut CK_UTF8CHAR, _: CK_ULONG) -> CK_RV {
    guard(|| process::module()?.login(session, user))
}

extern "C" fn logout(session: CK_SESSION_HANDLE) -> CK_RV {
    guard(|| process::module()?.logout(session))
}

/// Fills every attribute that it can, and returns the last error (§5.7).
unsafe extern "C" fn get_attribute_value(
    session: CK_SESSION_HANDLE,
    object: CK_OBJECT_HANDLE,
    template: *mut CK_ATTRIBUTE,
    count: CK_ULONG,
) -> CK_RV {
    guard(|| {
        let module = process::module()?;
        read_slice(template, count, TEMPLATE_ATTRIBUTES_MAX)?;
        // The lengths may be uninitialized, so only the types are read.
        let wanted: Vec<_> = (0..count as usize).map(|at| (*template.add(at)).type_).collect();

        let mut result = Ok(());
        for (at, value) in module.attributes(session, object, &wanted)?.into_iter().enumerate() {
            let attribute = template.add(at);
            let buffer = (*attribute).pValue.cast();
            let length = &raw mut (*attribute).ulValueLen;
            if let Err(error) = value.map_err(Into::into).and_then(|value| write_list(&value, buffer, length)) {
                length.write(CK_UNAVAILABLE_INFORMATION);
                result = Err(error);
            }
        }
        result
    })
}

unsafe extern "C" fn find_objects_init(
    session: CK_SESSION_HANDLE,
    template: *mut CK_ATTRIBUTE,
    count: CK_ULONG,
) -> CK_RV {
    guard(|| {
        let module = process::module()?;

        let mut wanted = Vec::new();
        for attribute in read_slice(template, count, TEMPLATE_ATTRIBUTES_MAX)? {
            let value = read_slice(attribute.pValue.cast::<u8>(), attribute.ulValueLen, ATTRIBUTE_BYTES_MAX)?;
            wanted.push((attribute.type_, value.to_vec()));
        }

        module.start_search(session, &wanted)
    })
}

unsafe extern "C" fn find_objects(
    session: CK_SESSION_HANDLE,
    objects: *mut CK_OBJECT_HANDLE,
    count_max: CK_ULONG,
    count: *mut CK_ULONG,
) -> CK_RV {
    guard(|| {
        let module = process::module()?;
        let objects = check(objects)?;
        let count = check(count)?;

        let found = module.continue_search(session, count_max as usize)?;
        objects.copy_from_nonoverlapping(found.as_ptr(), found.len());
        write_value(count, found.len() as CK_ULONG)
    })
}

extern "C" fn find_objects_final(session: CK_SESSION_HANDLE) -> CK_RV {
    guard(|| process::module()?.end_search(session))
}

unsafe fn start_operation(
    session: CK_SESSION_HANDLE,
    purpose: Purpose,
    mechanism: *mut CK_MECHANISM,
    key: CK_OBJECT_HANDLE,
) -> CK_RV {
    guard(|| {
        let module = process::module()?;
        // Programs written for PKCS #11 3.0 cancel an operation by passing a null mechanism.
        let mechanism = check(mechanism).inspect_err(|_| drop(module.take_operation(session, purpose)))?.read();
        let parameter = read_slice(mechanism.pParameter.cast(), mechanism.ulParameterLen, PARAMETER_BYTES_MAX)?;
        module.start_operation(session, purpose, mechanism.mechanism, parameter, key)
    })
}

unsafe fn continue_operation(
    session: CK_SESSION_HANDLE,
    purpose: Purpose,
    part: *mut CK_BYTE,
    length: CK_ULONG,
) -> CK_RV {
    guard(|| {
        let module = process::module()?;
        let operation = module.take_operation(session, purpose)?;
        module.continue_operation(session, purpose, operation, read_slice(part, length, DATA_BYTES_MAX)?)
    })
}

unsafe extern "C" fn sign_init(
    session: CK_SESSION_HANDLE,
    mechanism: *mut CK_MECHANISM,
    key: CK_OBJECT_HANDLE,
) -> CK_RV {
    start_operation(session, Purpose::Sign, mechanism, key)
}

unsafe extern "C" fn sign_update(session: CK_SESSION_HANDLE, part: *mut CK_BYTE, length: CK_ULONG) -> CK_RV {
    continue_operation(session, Purpose::Sign, part, length)
}

unsafe extern "C" fn sign(
    session: CK_SESSION_HANDLE,
    data: *mut CK_BYTE,
    data_length: CK_ULONG,
    signature: *mut CK_BYTE,
    length: *mut CK_ULONG,
) -> CK_RV {
    guard(|| {
        let module = process::module()?;
        let operation = module.take_operation(session, Purpose::Sign)?;
        let length = check(length)?;
        let capacity = if signature.is_null() { 0 } else { length.read() as usize };

        match module.finish_signing(session, operation, read_slice(data, data_length, DATA_BYTES_MAX)?, capacity)? {
            SignResult::Signature(bytes) => write_list(&bytes, signature, length),
            SignResult::Length(needed) => {
                length.write(needed as CK_ULONG);
                if signature.is_null() { Ok(()) } else { Err(CKR_BUFFER_TOO_SMALL.into()) }
            }
        }
    })
}

unsafe extern "C" fn sign_final(session: CK_SESSION_HANDLE, signature: *mut CK_BYTE, length: *mut CK_ULONG) -> CK_RV {
    sign(session, std::ptr::null_mut(), 0, signature, length)
}

unsafe extern "C" fn verify_init(
    session: CK_SESSION_HANDLE,
    mechanism: *mut CK_MECHANISM,
    key: CK_OBJECT_HANDLE,
) -> CK_RV {
    start_operation(session, Purpose::Verify, mechanism, key)
}

unsafe extern "C" fn verify_update(session: CK_SESSION_HANDLE, part: *mut CK_BYTE, length: CK_ULONG) -> CK_RV {
    continue_operation(session, Purpose::Verify, part, length)
}

unsafe extern "C" fn verify(
    session: CK_SESSION_HANDLE,
    data: *mut CK_BYTE,
    data_length: CK_ULONG,
    signature: *mut CK_BYTE,
    length: CK_ULONG,
) -> CK_RV {
    guard(|| {
        let module = process::module()?;
        let operation = module.take_operation(session, Purpose::Verify)?;

        let data = read_slice(data, data_length, DATA_BYTES_MAX)?;
        module.finish_verifying(operation, data, read_slice(signature, length, DATA_BYTES_MAX)?)
    })
}

unsafe extern "C" fn verify_final(session: CK_SESSION_HANDLE, signature: *mut CK_BYTE, length: CK_ULONG) -> CK_RV {
    verify(session, std::ptr::null_mut(), 0, signature, length)
}

/// Defines a stub for an unsupported function. Pass one letter for each parameter; the compiler infers the parameter types.
macro_rules! unsupported {
    ($($parameter:ident)+) => {{
        extern "C" fn refuse<$($parameter),+>($(_: $parameter),+) -> CK_RV {
            CKR_FUNCTION_NOT_SUPPORTED
        }
        Some(refuse)
    }};
}

static FUNCTIONS: CK_FUNCTION_LIST = CK_FUNCTION_LIST {
    version: CRYPTOKI_VERSION,
    C_Initialize: Some(initialize),
    C_Finalize: Some(finalize),
    C_GetInfo: Some(get_info),
    C_GetFunctionList: Some(C_GetFunctionList),
    C_GetSlotList: Some(get_slot_list),
    C_GetSlotInfo: Some(get_slot_info),
    C_GetTokenInfo: Some(get_token_info),
    C_GetMechanismList: Some(get_mechanism_list),
    C_GetMechanismInfo: Some(get_mechanism_info),
    C_InitToken: unsupported!(A B C D),
    C_InitPIN: unsupported!(A B C),
    C_SetPIN: unsupported!(A B C D E),
    C_OpenSession: Some(open_session),
    C_CloseSession: Some(close_session),
    C_CloseAllSessions: Some(close_all_sessions),
    C_GetSessionInfo: Some(get_session_info),
    C_GetOperationState: unsupported!(A B C),
    C_SetOperationState: unsupported!(A B C D E),
    C_Login: Some(login),
    C_Logout: Some(logout),
    C_CreateObject: unsupported!(A B C D),
    C_CopyObject: unsupported!(A B C D E),
    C_DestroyObject: unsupported!(A B),
    C_GetObjectSize: unsupported!(A B C),
    C_GetAttributeValue: Some(get_attribute_value),
    C_SetAttributeValue: unsupported!(A B C D),
    C_FindObjectsInit: Some(find_objects_init),
    C_FindObjects: Some(find_objects),
    C_FindObjectsFinal: Some(find_objects_final),
    C_EncryptInit: unsupported!(A B C),
    C_Encrypt: unsupported!(A B C D E),
    C_EncryptUpdate: unsupported!(A B C D E),
    C_EncryptFinal: unsupported!(A B C),
    C_DecryptInit: unsupported!(A B C),
    C_Decrypt: unsupported!(A B C D E),
    C_DecryptUpdate: unsupported!(A B C D E),
    C_DecryptFinal: unsupported!(A B C),
    C_DigestInit: unsupported!(A B),
    C_Digest: unsupported!(A B C D E),
    C_DigestUpdate: unsupported!(A B C),
    C_DigestKey: unsupported!(A B),
    C_DigestFinal: unsupported!(A B C),
    C_SignInit: Some(sign_init),
    C_Sign: Some(sign),
    C_SignUpdate: Some(sign_update),
    C_SignFinal: Some(sign_final),
    C_SignRecoverInit: unsupported!(A B C),
    C_SignRecover: unsupported!(A B C D E),
    C_VerifyInit: Some(verify_init),
    C_Verify: Some(verify),
    C_VerifyUpdate: Some(verify_update),
    C_VerifyFinal: Some(verify_final),
    C_VerifyRecoverInit: unsupported!(A B C),
    C_VerifyRecover: unsupported!(A B C D E),
    C_DigestEncryptUpdate: unsupported!(A B C D E),
    C_DecryptDigestUpdate: unsupported!(A B C D E),
    C_SignEncryptUpdate: unsupported!(A B C D E),
    C_DecryptVerifyUpdate: unsupported!(A B C D E),
    C_GenerateKey: unsupported!(A B C D E),
    C_GenerateKeyPair: unsupported!(A B C D E F G H),
    C_WrapKey: unsupported!(A B C D E F),
    C_UnwrapKey: unsupported!(A B C D E F G H),
    C_DeriveKey: unsupported!(A B C D E F),
    C_SeedRandom: unsupported!(A B C),
    C_GenerateRandom: unsupported!(A B C),
    C_GetFunctionStatus: unsupported!(A),
    C_CancelFunction: unsupported!(A),
    C_WaitForSlotEvent: unsupported!(A B C),
};

/// The only exported symbol.
#[unsafe(no_mangle)]
unsafe extern "C" fn C_GetFunctionList(list: *mut *mut CK_FUNCTION_LIST) -> CK_RV {
    static HAS_FORK_HANDLERS: AtomicBool = AtomicBool::new(false);
    if !HAS_FORK_HANDLERS.swap(true, Ordering::Relaxed) {
        libc::pthread_atfork(Some(fork_guard::acquire), Some(fork_guard::release), Some(fork_guard::release));
    }
    guard(|| write_value(list, (&raw const FUNCTIONS).cast_mut()))
}
