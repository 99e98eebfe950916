//! The backend against the kernel.
