// Package vfstest provides a vfs.Store in memory, for tests of package vfs and of its users. It runs the
// real state machines, and lets a test hold back delivery, act as another node, and inject failures.
package vfstest
