// Package vfs is the filesystem that one mount serves, without FUSE.
package vfs
