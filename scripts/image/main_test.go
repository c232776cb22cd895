package main

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

func TestReproducible(t *testing.T) {
	pack := func(umask fs.FileMode, at time.Time) []byte {
		image, err := build(fstest.MapFS{
			"bin":     {Mode: fs.ModeDir | 0o777&^umask, ModTime: at},
			"bin/dfs": {Mode: 0o777 &^ umask, ModTime: at, Data: []byte("program")},
			"bin/sh":  {Mode: fs.ModeSymlink | 0o777, ModTime: at, Data: []byte("dfs")},
		}, "/bin/dfs", "amd64")
		out := filepath.Join(t.TempDir(), "image.tar")
		if err == nil {
			err = save(image, "localhost/dfs:1", out)
		}
		if err == nil {
			image, err = tarball.ImageFromPath(out, nil) // as docker load would read it
		}
		if err == nil {
			err = validate.Image(image)
		}
		if err != nil {
			t.Fatal(err)
		}
		archive, err := os.ReadFile(out)
		if err != nil {
			t.Fatal(err)
		}
		return archive
	}
	if !bytes.Equal(pack(0o022, time.Unix(1e9, 0)), pack(0o077, time.Unix(2e9, 0))) {
		t.Error("the archive depends on the umask or on the times of the files")
	}
}
