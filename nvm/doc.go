// Package nvm provides storage with explicit durability: flat directories of preallocated files
// that are written in place and made durable by Persist. Dir and File have these implementations:
//
//	OpenOS                   regular files, using fallocate, pwritev and fdatasync
//	OpenBest                 persistent memory on a DAX filesystem; falls back to OpenOS
//	NewTraced                for tests: the DAX code on ordinary memory, with store-level crashes
//	nvmtest.NewCrashableDir  for tests: in memory, with page-level crashes and fault injection
//
// Errors name the file and have the kind errs.NoSpace, errs.NotFound, errs.Exists, errs.Invalid or
// errs.IO. File names must not contain a slash. A File is safe for concurrent use, but the caller
// must avoid overlapping concurrent writes. Package nvmtest has the conformance suite.
//
// # Persistent memory
//
// Persistent memory is used only if a file can be mapped with MAP_SYNC, the kernel's guarantee that
// flushing the CPU cache makes a store durable. A write copies whole cache lines with non-temporal
// stores, and flushes partial lines with CLWB, CLFLUSHOPT or CLFLUSH. A store fence covers only one
// CPU, so each write ends with its own fence and Persist has no work left. If the goroutine
// migrates to another CPU during a write, the scheduler's locked instructions act as a fence.
//
// Reads copy the data, and media errors are returned as errs.IO. The mappings are not registered
// with RDMA adapters, which reject the memory of a DAX filesystem.
//
// # Invariants
//
//	N1  Data is durable once a Persist of its file, started after the write, has returned. The
//	    creation or removal of a name is durable once a Sync of the directory has returned. Until
//	    then, each change may or may not survive a crash, independently of the others.
//	N2  Writes of aligned 8-byte words are atomic across a crash. Larger writes may be torn.
//	N3  The API deals in offsets and copies. It never exposes pointers into storage.
//	N4  A file keeps the size that it was created with. Unwritten ranges read as zeros.
//	N5  After a failed Persist, the data that it covered may be lost even if a later Persist
//	    succeeds. The caller must not retry and continue.
package nvm
