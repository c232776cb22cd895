package bench

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Loopback mounts dir on mount with the loopback filesystem of go-fuse, as a baseline for the cost
// of FUSE itself. It writes one line to ready once mounted, and serves until ctx is done. timeout
// is how long the kernel may cache dentries and attributes; 0 is the fair comparison for a
// filesystem whose changes are immediately visible on other machines.
//
// An invalid stack depth makes the kernel refuse FUSE passthrough, so data flows through the
// process, as it must when it is not in a single local file. All other options are the defaults of
// go-fuse: the kernel drops a file's cached pages on open and transfers 128 KiB per request. These
// defaults triple the CPU cost of a cached read and raise that of a write by half.
func Loopback(ctx context.Context, dir, mount string, timeout time.Duration, ready io.Writer) error {
	root, err := fs.NewLoopbackRoot(dir)
	if err != nil {
		return err
	}
	server, err := fs.Mount(mount, root, &fs.Options{
		EntryTimeout: &timeout, AttrTimeout: &timeout,
		MountOptions: fuse.MountOptions{FsName: dir, Name: "loopback", DirectMount: true, MaxStackDepth: -1},
	})
	if err != nil {
		return fmt.Errorf("mount the loopback filesystem: %w", err)
	}
	if _, err := fmt.Fprintln(ready, mount); err != nil {
		return err
	}
	ended := make(chan struct{})
	go func() {
		server.Wait()
		close(ended)
	}()
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
	}
	return server.Unmount()
}
