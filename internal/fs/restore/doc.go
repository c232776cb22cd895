// Package restore makes a live path equal to a historical one, for dfs restore.
//
// A restore first compares the two trees and checks all permissions and quotas, which gives a plan and
// changes nothing (plan.go). It then carries out the plan with ordinary operations, many at a time
// (run.go). Files share their stored data with the past where they can. What is already equal is left
// alone, so a restore that was interrupted can be repeated.
//
// The operations bypass the kernel. So the package makes the kernel's checks of write access itself
// (access.go), and reports each operation to package vfs, which invalidates the kernel's caches.
//
// # Guarantees
//
//   - A restore changes nothing until all of its permissions and quotas are checked.
//   - It does only what its caller could do with cp -a, rm and chmod.
//   - A path that it adds appears complete or not at all.
package restore
