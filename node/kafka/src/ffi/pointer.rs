//! Pointer types that record who owns a librdkafka object and how long it lives.
//!
//! Their constructors are `unsafe`, so a function that receives one may rely on it.

use std::ffi::{CStr, c_char};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::slice;

use rdkafka::types::RDKafkaErrorCode as Code;

use crate::fault::KafkaError;

/// An owned librdkafka object, destroyed on drop.
#[derive(Debug)]
pub(super) struct OwnedPointer<T> {
    native: NonNull<T>,
    destroy: unsafe extern "C" fn(*mut T),
}

impl<T> OwnedPointer<T> {
    /// Takes ownership of `native`. Returns `None` for null.
    ///
    /// # Safety
    ///
    /// `native` must be null, or point to an object that librdkafka has created and that has no
    /// other owner. `destroy` must be its destructor. If the object belongs to a client, the result
    /// must not outlive that client.
    pub(super) unsafe fn new(
        native: *mut T,
        destroy: unsafe extern "C" fn(*mut T),
    ) -> Option<Self> {
        NonNull::new(native).map(|native| Self { native, destroy })
    }

    /// Takes ownership of the result of a constructor that returns null for invalid arguments.
    ///
    /// # Safety
    ///
    /// See [`Self::new`].
    pub(super) unsafe fn or_invalid(
        native: *mut T,
        destroy: unsafe extern "C" fn(*mut T),
        error_text: &str,
    ) -> Result<Self, KafkaError> {
        // SAFETY: guaranteed by the caller.
        unsafe { Self::new(native, destroy) }
            .ok_or_else(|| KafkaError { code: Code::InvalidArgument, text: error_text.to_owned() })
    }

    /// Takes ownership of the result of a constructor that fails only if memory is exhausted. Like
    /// librdkafka and Rust, this then aborts the process.
    ///
    /// # Safety
    ///
    /// See [`Self::new`].
    pub(super) unsafe fn allocated(native: *mut T, destroy: unsafe extern "C" fn(*mut T)) -> Self {
        // SAFETY: guaranteed by the caller.
        unsafe { Self::new(native, destroy) }.unwrap_or_else(|| std::process::abort())
    }

    pub(super) fn ptr(&self) -> *mut T {
        self.native.as_ptr()
    }

    pub(super) fn borrow(&self) -> BorrowedPointer<'_, T> {
        BorrowedPointer { native: self.native, owner: PhantomData }
    }

    /// Gives up ownership, because librdkafka takes it.
    pub(super) fn into_raw(self) -> *mut T {
        ManuallyDrop::new(self).ptr()
    }
}

impl<T> Drop for OwnedPointer<T> {
    fn drop(&mut self) {
        // SAFETY: `self` owns the object, `destroy` is its destructor, and it is not used again.
        unsafe { (self.destroy)(self.ptr()) };
    }
}

/// A librdkafka object that is valid for `'a`. It has the layout of a non-null C pointer.
#[derive(Debug)]
#[repr(transparent)]
pub(super) struct BorrowedPointer<'a, T> {
    native: NonNull<T>,
    owner: PhantomData<&'a T>,
}

impl<T> Clone for BorrowedPointer<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for BorrowedPointer<'_, T> {}

/// A librdkafka function that returns an array inside an object, and stores the array's length.
pub(super) type ListAccessor<T, U> = unsafe extern "C" fn(*const T, *mut usize) -> *mut *const U;

impl<'a, T> BorrowedPointer<'a, T> {
    /// Returns `None` for null.
    ///
    /// # Safety
    ///
    /// `native` must be null, or point to an object that librdkafka has created and that stays
    /// valid and unchanged for `'a`.
    pub(super) unsafe fn new(native: *const T) -> Option<Self> {
        NonNull::new(native.cast_mut()).map(|native| Self { native, owner: PhantomData })
    }

    pub(super) fn ptr(self) -> *const T {
        self.native.as_ptr()
    }

    /// Returns the objects of a list inside this object.
    ///
    /// # Safety
    ///
    /// `accessor` must be librdkafka's accessor for a list of this kind of object.
    pub(super) unsafe fn list<U>(
        self,
        accessor: ListAccessor<T, U>,
    ) -> impl Iterator<Item = BorrowedPointer<'a, U>> + Clone + use<'a, T, U>
    where
        U: 'a,
    {
        let mut count = 0;
        // SAFETY: the object is valid, and the caller guarantees that `accessor` belongs to it.
        let start = unsafe { accessor(self.ptr(), &raw mut count) };
        // SAFETY: the array and its elements live as long as this object. An
        // `Option<BorrowedPointer>` has the layout of a C pointer.
        let elements = unsafe { array(start.cast::<Option<BorrowedPointer<'a, U>>>(), count) };
        elements.iter().flatten().copied()
    }
}

/// A C string that is valid for `'a`, or null. It has the layout of a C pointer.
///
/// It is only ever copied, never lent as a `&CStr`: the text of an unknown error code is in a
/// thread-local buffer, which the next such error overwrites.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub(super) struct BorrowedText<'a>(Option<BorrowedPointer<'a, c_char>>);

impl BorrowedText<'_> {
    /// Copies the string. Returns `None` for null.
    pub(super) fn to_option(self) -> Option<String> {
        // SAFETY: only librdkafka creates this type, from NUL-terminated strings.
        self.0.map(|text| unsafe { text_of(text.ptr()) })
    }

    /// Copies the string. Returns an empty string for null.
    pub(super) fn to_text(self) -> String {
        self.to_option().unwrap_or_default()
    }
}

/// Copies a C string. Returns an empty string for null.
///
/// # Safety
///
/// `text` must be null or point to a NUL-terminated string that outlives the call.
pub(super) unsafe fn text_of(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: `text` is non-null, and the caller guarantees that it is valid.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

/// Borrows a C array. The slice is empty if `start` is null or `count` is negative.
///
/// # Safety
///
/// `start` must be null, or point to `count` elements that stay valid and unchanged for `'a`.
pub(super) unsafe fn array<'a, T>(start: *const T, count: impl TryInto<usize>) -> &'a [T] {
    match count.try_into() {
        // SAFETY: guaranteed by the caller.
        Ok(count) if !start.is_null() => unsafe { slice::from_raw_parts(start, count) },
        _ => &[],
    }
}

/// A buffer into which librdkafka writes the text of an error.
pub(super) struct ErrorBuffer([u8; Self::BYTES]);

impl ErrorBuffer {
    pub(super) const BYTES: usize = 512;

    pub(super) fn new() -> Self {
        Self([0; Self::BYTES])
    }

    pub(super) fn ptr(&mut self) -> *mut c_char {
        self.0.as_mut_ptr().cast()
    }

    pub(super) fn to_text(&self) -> String {
        let text = self.0.split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(text).into_owned()
    }
}
