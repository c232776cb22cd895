package bench

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// visibilityTimeout bounds the wait for a change to become visible on another mount.
const visibilityTimeout = 10 * time.Second

// readCounter returns the number stored in a file, or 0 if the file is missing or incomplete.
func readCounter(name string) (uint64, error) {
	f, err := os.Open(name)
	if err != nil {
		if errors.Is(err, os.ErrNotExist) {
			return 0, nil
		}
		return 0, err
	}
	var b [8]byte
	n, _ := f.Read(b[:])
	if err := f.Close(); err != nil || n < len(b) {
		return 0, err
	}
	return binary.LittleEndian.Uint64(b[:]), nil
}

func writeCounter(name string, v uint64) error {
	return writeFile(name, binary.LittleEndian.AppendUint64(nil, v))
}

// awaitCounter polls a file until its counter is at least v, and returns the number of reads.
func awaitCounter(name string, v uint64) (reads int, err error) {
	start := time.Now()
	for reads = 1; ; reads++ {
		switch got, err := readCounter(name); {
		case err != nil:
			return reads, err
		case got >= v:
			return reads, nil
		case time.Since(start) > visibilityTimeout:
			return reads, fmt.Errorf("%s: update not visible after %v", name, visibilityTimeout)
		}
	}
}

// closeToVisible measures the time from calling close on one mount to reading the new contents on
// another.
func closeToVisible(r *run) error {
	here, there := filepath.Join(r.dir(0), "seen"), filepath.Join(r.dir(1), "seen")
	for i := range r.scaled(400) {
		f, err := os.OpenFile(here, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		if _, err := f.Write(binary.LittleEndian.AppendUint64(nil, uint64(i+1))); err != nil {
			return errors.Join(err, f.Close())
		}
		start := time.Now()
		if err := f.Close(); err != nil {
			return err
		}
		reads, err := awaitCounter(there, uint64(i+1))
		if err != nil {
			return err
		}
		d := time.Since(start)
		r.latency.Add(d)
		r.count, r.elapsed, r.firstReads = r.count+1, r.elapsed+d, r.firstReads+1
		if reads > 1 {
			r.stale++
		}
	}
	return nil
}

// pingPong passes a counter back and forth between two mounts, using one file per direction.
func pingPong(r *run) error {
	rounds := r.scaled(200)
	answered := make(chan error, 1)
	go func() {
		for i := range rounds {
			if _, err := awaitCounter(filepath.Join(r.dir(1), "ping"), uint64(i+1)); err != nil {
				answered <- err
				return
			}
			if err := writeCounter(filepath.Join(r.dir(1), "pong"), uint64(i+1)); err != nil {
				answered <- err
				return
			}
		}
		answered <- nil
	}()
	err := r.timeEach(rounds, func(i int) error {
		if err := writeCounter(filepath.Join(r.dir(0), "ping"), uint64(i+1)); err != nil {
			return err
		}
		_, err := awaitCounter(filepath.Join(r.dir(0), "pong"), uint64(i+1))
		return err
	})
	return errors.Join(err, <-answered)
}
