// Package watchdog runs the helper processes that clean up a FUSE mount when its server cannot.
//
// A thread that sends a FUSE notification, or uses its own mount, can sleep uninterruptibly on a
// page or directory lock that is held until the server answers a request. If the server dies then,
// the thread keeps /dev/fuse open, and the kernel fails requests only once /dev/fuse is closed
// (fuse_dev_release in Linux's fs/fuse/dev.c). Only another process can break that cycle; [Watch]
// starts one.
//
// A Go program cannot block or catch SIGTERM between execve(2) and its call to signal.Notify: the
// runtime unblocks the signal at startup. [GuardExec] starts a process that unmounts for a server
// that is terminated in that interval.
//
// A server in the background has no service manager to restart it. [StartKeeper] starts a process that
// does, and that keeps the connection open meanwhile, so that bind mounts and containers keep the mount. For a server
// without a keeper, the helper of [Watch] keeps the connection open; see [Watchdog.Offer] and [Claim].
//
// Helpers are the running executable started under [Name]; its main function must call [Main].
//
// # Guarantees
//
//   - once a watched server starts to exit, all its requests fail and the process ends. Before Linux 6.9 this
//     needs the abort file; see [Watchdog.CanAbort].
//   - a helper does nothing while its server is alive, even if stopped. It exits after the server, or, if
//     it stands by, when the mount is claimed or unmounted.
//   - a stop signal during a guarded exec stops the server and leaves no mount.
package watchdog
