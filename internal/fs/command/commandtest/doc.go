// Package commandtest makes calls to a vfstest.Store, so that their handlers can be tested without a mount.
package commandtest
