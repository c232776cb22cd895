package bench

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"time"
)

const (
	// visibilityTimeout bounds the wait for a change to become visible on another mount.
	visibilityTimeout = 10 * time.Second
	// visibilityLimit ends a workload early. Some filesystems take a second for each change.
	visibilityLimit = 2 * time.Second
)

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

// awaitCounter polls a file until its counter is at least v, and returns the counter and the
// number of reads.
func awaitCounter(name string, v uint64) (got uint64, reads int, err error) {
	start := time.Now()
	for reads = 1; ; reads++ {
		switch got, err := readCounter(name); {
		case err != nil:
			return 0, reads, err
		case got >= v:
			return got, reads, nil
		case time.Since(start) > visibilityTimeout:
			return 0, reads, fmt.Errorf("%s: update not visible after %v", name, visibilityTimeout)
		}
	}
}

// closeToVisible measures the time from calling close on one mount to reading the new contents on
// another.
func closeToVisible(r *run) error {
	here, there := filepath.Join(r.dir(0), "seen"), filepath.Join(r.dir(1), "seen")
	for i := 0; i < r.scaled(400) && r.elapsed < visibilityLimit; i++ {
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
		_, reads, err := awaitCounter(there, uint64(i+1))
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
	const last = math.MaxUint64 // ends the answering side
	answered := make(chan error, 1)
	go func() { answered <- answer(filepath.Join(r.dir(1), "ping"), filepath.Join(r.dir(1), "pong"), last) }()
	ping, pong := filepath.Join(r.dir(0), "ping"), filepath.Join(r.dir(0), "pong")
	var err error
	for i := uint64(1); err == nil && r.count < r.scaled(200) && r.elapsed < visibilityLimit; i++ {
		err = r.timeEach(1, func(int) error {
			if err := writeCounter(ping, i); err != nil {
				return err
			}
			_, _, err := awaitCounter(pong, i)
			return err
		})
	}
	return errors.Join(err, writeCounter(ping, last), <-answered)
}

// answer copies each new value of the counter in ping to pong, until it reads last.
func answer(ping, pong string, last uint64) error {
	for i := uint64(1); ; i++ {
		got, _, err := awaitCounter(ping, i)
		if err != nil || got == last {
			return err
		}
		if err := writeCounter(pong, i); err != nil {
			return err
		}
	}
}
