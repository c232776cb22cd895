#!/usr/bin/env bash
# go-fuse v2.12.1: a filesystem that wraps another one, and overrides Write, sees no writes.
#
# The server offers each WRITE to Writev, and calls Write only after ENOSYS. A wrapper that embeds the
# RawFileSystem of package fs inherits a Writev that succeeds. So a wrapper that counts, limits or
# refuses writes compiles and does nothing.
#
# Needs root, Go and /dev/fuse. Output seen:
#   write: <nil>; calls of the wrapper's Write: 0
set -eu
work=$(mktemp -d)
trap 'umount -l "$work/mnt" 2>/dev/null || true; rm -rf --one-file-system "$work"' EXIT
cd "$work"
mkdir lower mnt
cat >main.go <<'END'
package main

import (
	"fmt"
	"log"
	"os"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

type refusing struct {
	fuse.RawFileSystem
	calls atomic.Int32
}

func (r *refusing) Write(<-chan struct{}, *fuse.WriteIn, []byte) (uint32, fuse.Status) {
	r.calls.Add(1)
	return 0, fuse.EIO
}

func main() {
	root, err := fs.NewLoopbackRoot("lower")
	if err != nil {
		log.Fatal(err)
	}
	wrapper := &refusing{RawFileSystem: fs.NewNodeFS(root, &fs.Options{})}
	options := &fuse.MountOptions{DirectMount: true, DisabledCapabilities: fuse.CAP_PASSTHROUGH}
	server, err := fuse.NewServer(wrapper, "mnt", options)
	if err != nil {
		log.Fatal(err)
	}
	defer server.Unmount()
	go server.Serve()
	if err := server.WaitMount(); err != nil {
		log.Fatal(err)
	}
	err = os.WriteFile("mnt/file", []byte("text"), 0o644)
	fmt.Printf("write: %v; calls of the wrapper's Write: %d\n", err, wrapper.calls.Load())
}
END
go mod init finding 2>/dev/null
go get github.com/hanwen/go-fuse/v2/fs@v2.12.1 2>/dev/null
output=$(timeout 120 go run .)
echo "$output"
[ "$output" = "write: <nil>; calls of the wrapper's Write: 0" ]
