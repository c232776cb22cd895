package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"dfs/internal/linux/clock"
)

// clockName is the file with the state of the node's clock: a checksum and JSON, twice. The periods in
// which the time was wrong cannot be found again, so one flipped bit must not lose them.
const clockName = "clock"

// LoadClock returns the state that SaveClock stored, or the zero state, with which the node believes the
// system clock. It returns an error too unless that is because the file is missing.
func (d *Dir) LoadClock() (clock.State, error) {
	path := filepath.Join(d.Path, clockName)
	file, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return clock.State{}, nil
	}
	if s, ok := decodeClock(file); ok || err != nil {
		return s, err
	}
	return clock.State{}, damaged(path)
}

func decodeClock(file []byte) (clock.State, bool) {
	for _, part := range [][]byte{file[:len(file)/2], file[len(file)/2:], file} { // all, if the second is cut off
		var s clock.State
		if text, ok := checkedText(part); ok && json.Unmarshal(text, &s) == nil {
			return s, true
		}
	}
	return clock.State{}, false
}

// SaveClock durably stores the state of the node's clock.
func (d *Dir) SaveClock(s clock.State) error {
	body, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return d.kept.replace(filepath.Join(d.Path, clockName), bytes.Repeat(withChecksum(append(body, '\n')), 2))
}
