package datadir

import (
	"encoding/json"
	"os"
	"path/filepath"

	"dfs/internal/clock"
)

// clockName is the file with the state of the node's clock: a checksum and JSON.
const clockName = "clock"

// LoadClock returns the state that SaveClock stored. If the file is missing or damaged, it returns
// the zero state, with which the node believes the system clock.
func (d *Dir) LoadClock() clock.State {
	text, _ := os.ReadFile(filepath.Join(d.Path, clockName))
	return decodeClock(text)
}

func decodeClock(file []byte) (s clock.State) {
	if text, ok := checkedText(file); !ok || json.Unmarshal(text, &s) != nil {
		return clock.State{}
	}
	return s
}

// SaveClock durably stores the state of the node's clock.
func (d *Dir) SaveClock(s clock.State) error {
	body, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return ReplaceFile(filepath.Join(d.Path, clockName), withChecksum(append(body, '\n')))
}
