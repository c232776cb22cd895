package main

import (
	"errors"
	"io"
	"os"
	"sync"
	"syscall"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// output wraps stdout and records the first write error, so commands need not check each write.
type output struct {
	io.Writer
	failed func() // called on the first error, to stop streaming commands

	mu    sync.Mutex
	wrote bool  // guarded by mu
	err   error // the first failure; guarded by mu
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.wrote = true
	n, err := o.Writer.Write(p)
	if err != nil && o.err == nil {
		o.err = err
		o.failed()
	}
	return n, err
}

// close returns an error if any output was lost.
func (o *output) close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	err := o.err
	if f, ok := o.Writer.(*os.File); ok && o.wrote && err == nil {
		// Some filesystems, including dfs, report write errors at close. Closing a duplicate
		// suffices.
		var again int
		if again, err = syscall.Dup(int(f.Fd())); err == nil {
			err = syscall.Close(again)
		}
	}
	if err == nil {
		return nil
	}
	var path *os.PathError
	if errors.As(err, &path) {
		err = path.Err
	}
	err = errs.Wrap(errs.IO, err, "the output cannot be written")
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return hint.Add(err, "make room there, or send it elsewhere")
	}
	return err
}
