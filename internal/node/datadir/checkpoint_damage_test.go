package datadir

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/versionlog/record"
)

// A checkpoint with a damaged file is dropped by a scrub, and set aside if there is no index.
func TestDamagedCheckpoint(t *testing.T) {
	for _, pattern := range []string{"*.sst", "MANIFEST-*"} {
		for _, scrub := range []bool{true, false} {
			d := &Dir{Path: t.TempDir()}
			kv, err := index.OpenPebble(d.Index(), index.PebbleConfig{})
			if err != nil {
				t.Fatal(err)
			}
			applyErr := kv.Apply([]index.Change{{Key: []byte("key"), Value: make([]byte, 100)}})
			commit, err := WriteCheckpoint(d.Path, kv)
			if err := errors.Join(applyErr, err, kv.Close(), commit(7), os.RemoveAll(d.Index())); err != nil {
				t.Fatal(err)
			}
			if _, done, dropped, err := VerifyCheckpoint(d.Path, 0, math.MaxInt64); !done || dropped || err != nil {
				t.Fatalf("an intact checkpoint: done %v, dropped %v, %v", done, dropped, err)
			}
			files, _ := filepath.Glob(filepath.Join(checkpointPath(d.Path, 7), pattern))
			for _, name := range files {
				b, err := os.ReadFile(name)
				b[20] ^= 1
				if err := errors.Join(err, os.WriteFile(name, b, 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			if scrub {
				_, _, _, err = VerifyCheckpoint(d.Path, 0, math.MaxInt64)
			} else {
				err = RestoreIndex(d.Path)
			}
			if left, _ := checkpoints(d.Path); len(left) > 0 || err != nil {
				t.Errorf("damaged %s, scrub %v: checkpoints %v remain, %v", pattern, scrub, left, err)
			}
			kept, _ := filepath.Glob(filepath.Join(d.Path, asideName, "*", checkpointsName, "7"))
			if !scrub && kept == nil {
				t.Errorf("damaged %s: the only checkpoint was deleted", pattern)
			}
		}
	}
}

// A lack of file descriptors is not damage.
func TestVerifyWithoutDescriptors(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	indexWith(t, d.Index(), "value")
	var s Storage
	defer s.Close()
	var limit unix.Rlimit
	opened := s.Open(d, NewDisk(d.Path), StorageConfig{})
	if err := errors.Join(opened, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)); err != nil {
		t.Fatal(err)
	}
	op := record.Build(make([]byte, record.Size(1, 0)), record.Header{Kind: record.Op, Version: 1, Timestamp: 1},
		[]byte{1})
	if _, err := s.Log.Append([]record.Record{op}); err != nil {
		t.Fatal(err)
	}
	lowered := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max})
	_, _, inIndex := s.KV.Verify(0, math.MaxInt64)
	inLog := s.Log.VerifyFiles()
	if err := errors.Join(lowered, unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)); err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{inIndex, inLog} {
		if !errors.Is(err, unix.EMFILE) || IsIndexCorrupt(err) {
			t.Errorf("%v has kind %v", err, errs.KindOf(err))
		}
	}
}
