package datadir

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tagged"

	"golang.org/x/sys/unix"
)

// spareSuffix ends the name of the second copy of a stateFile.
const spareSuffix = ".spare"

// A stateFile durably stores one value, which changes atomically. The value is zero until the first
// update.
//
// The value cannot be rebuilt, and there is no safe guess for it. For example, a node that forgot an
// unfinished recovery would start with half of a forced view change. So the value is stored in two
// files, and damage to one file, or its removal, loses nothing.
//
// An update replaces the spare first, and takes effect when it replaces the main file. The spare is
// therefore never older than a value on which the node has acted.
type stateFile[T any] struct {
	path string

	// kept is set while the node or the replica runs. It serializes updates, and has the value in
	// memory. Otherwise an update after the removal of both files would start from zero.
	kept *keptFiles
}

// read returns the value. It fails with errs.Corrupt if a file exists and neither file is intact.
func (f stateFile[T]) read() (T, error) {
	if f.kept != nil {
		f.kept.mu.Lock()
		defer f.kept.mu.Unlock()
	}
	return f.readLocked()
}

func (f stateFile[T]) readLocked() (value T, failure error) {
	if f.kept != nil && f.kept.texts[f.path] != nil {
		return decodeState[T](f.path, f.kept.texts[f.path])
	}
	for _, path := range []string{f.path, f.path + spareSuffix} {
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
			continue
		}
		if err != nil {
			failure = errs.Wrap(errs.IO, err, "read %s", path)
			continue
		}
		value, err = decodeState[T](path, text)
		if !errors.Is(err, errs.Corrupt) {
			return value, err
		}
		failure = cmp.Or(failure, hint.Add(errs.Wrap(errs.Corrupt, err, "no intact copy"),
			"replace this node if other nodes have all its data; "+
				"or, unless a recovery was under way, stop it and run: rm %s*", hint.Quote(f.path)))
	}
	return value, failure
}

// update durably replaces the value with what change makes of it. After an error or a crash, the
// value is either the old one or the new one.
func (f stateFile[T]) update(change func(*T)) error {
	if f.kept == nil {
		f.kept = newKeptFiles("")
	}
	f.kept.mu.Lock()
	defer f.kept.mu.Unlock()
	if f.kept.closed {
		// The caller has been blocked on a disk, and would overwrite the updates of the next incarnation.
		return errs.New(errs.Interrupted, "write %s: the node has stopped", f.path)
	}
	value, err := f.readLocked()
	if err != nil {
		return err
	}
	change(&value)
	text := encodeState(value)
	spare := f.path + spareSuffix
	if err := replaceKeepingOwner(spare, text); err != nil {
		return err
	}
	if err := replaceKeepingOwner(f.path, text); err != nil {
		return err
	}
	f.kept.texts[spare] = text
	f.kept.texts[f.path] = text
	return nil
}

// remove durably makes the value zero. Unlike update, remove needs no free space. The node or the
// replica must not be running.
func (f stateFile[T]) remove() error {
	dir := dirAt(filepath.Dir(f.path))
	name := filepath.Base(f.path)
	if err := dir.remove(name); err != nil {
		return err
	}
	return dir.remove(name + spareSuffix)
}

// removeIfDamaged calls remove if neither file is intact. The caller must know that it is safe to
// forget the value.
func (f stateFile[T]) removeIfDamaged() error {
	_, err := f.read()
	if errors.Is(err, errs.Corrupt) {
		return f.remove()
	}
	return err
}

// replaceKeepingOwner is smallfile.Replace, but leaves the file readable for the node after a command such
// as sudo dfs node move.
func replaceKeepingOwner(path string, text []byte) error {
	var old unix.Stat_t
	foreign := os.Geteuid() == 0 && unix.Stat(path, &old) == nil && old.Uid != 0
	if err := smallfile.Replace(path, text); err != nil || !foreign {
		return err
	}
	return os.Lchown(path, int(old.Uid), int(old.Gid))
}

// encodeState returns the contents of a stateFile: a checksum, the data format and the value.
func encodeState(value any) []byte { return smallfile.WithChecksum(tagged.Append(formatLine(), value)) }

// formatLine names the format that has introduced this layout of the files. It does not follow the active
// format: the values are tagged, and an older binary notices by itself if a value has a newer field.
func formatLine() []byte { return fmt.Appendf(nil, "format %d\n", dataformat.First) }

// decodeState undoes encodeState. It fails with errs.NotSupported for an intact file of another version
// of dfs, and otherwise with errs.Corrupt.
func decodeState[T any](path string, file []byte) (zero T, _ error) {
	text, intact := smallfile.CheckedText(file)
	if !intact {
		return zero, damaged(path)
	}
	body, sameFormat := bytes.CutPrefix(text, formatLine())
	value, err := tagged.Unmarshal[T](body)
	if !sameFormat || errors.Is(err, tagged.ErrUnknown) {
		return zero, hint.Add(errs.New(errs.NotSupported, "another version of dfs has written %s", path),
			"use that version; see: dfs version")
	}
	if err != nil {
		return zero, damaged(path)
	}
	return value, nil
}
