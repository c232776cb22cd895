// Package command is the mount's side of the calls that dfs commands make; see package mountcall.
//
// A call bypasses the kernel's path walk and permission checks. A Call therefore has the caller's
// credentials, resolves paths now and in the past as that caller could, and bounds the memory that a
// handler may hold. Packages changes and restore build on it. The small calls are served here: times,
// usage, retention, quotas and purges.
package command
