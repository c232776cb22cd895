// Package proc describes the thread behind a FUSE request, from what proc(5) shows of it.
//
// A request carries only the thread's ID and, sometimes, its user and group. The mount also needs its
// other credentials, whether it is being killed, the mounts that it sees, and in a few places the system
// call that it waits in. This package is the only reader of those files.
//
// The thread may be hidden, as in another PID namespace, or closed to a mount that does not run as root.
// Each function says what it returns then. Nothing is granted because a file could not be read.
package proc
