package datadir

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"

	"dfs/internal/clock"
)

// clockName is the file with the state of the node's clock: a checksum, a space and JSON.
const clockName = "clock"

// LoadClock returns the state that SaveClock stored. If the file is missing or damaged, it returns
// the zero state, with which the node believes the system clock.
func (d *Dir) LoadClock() clock.State {
	text, _ := os.ReadFile(filepath.Join(d.Path, clockName))
	return decodeClock(string(text))
}

func decodeClock(text string) (s clock.State) {
	_, body, _ := strings.Cut(text, " ")
	if text != withChecksum(body) || json.Unmarshal([]byte(body), &s) != nil {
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
	return ReplaceFile(filepath.Join(d.Path, clockName), []byte(withChecksum(string(body)+"\n")))
}

func withChecksum(body string) string {
	return fmt.Sprintf("%08x %s", crc32.Checksum([]byte(body), castagnoli), body)
}
