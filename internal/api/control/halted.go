package control

import (
	"os"
	"path/filepath"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// HaltedName is the file in a data directory that says why its node or client has stopped for a rollback of the
// cluster. It holds the message and the hint, with haltSeparator in between.
const HaltedName = "halted"

const haltSeparator = "\n\n"

// EncodeHalt returns the contents of the file HaltedName.
func EncodeHalt(why error) []byte {
	return []byte(why.Error() + haltSeparator + hint.Of(why) + "\n")
}

// Halted returns the error in the file HaltedName, as errs.RolledBack, or nil if a data directory has no such file.
func Halted(data string) error {
	text, err := os.ReadFile(filepath.Join(data, HaltedName))
	if err != nil {
		return nil
	}
	message, next, _ := strings.Cut(strings.TrimSpace(string(text)), haltSeparator)
	return hint.Add(errs.New(errs.RolledBack, "%s", message), "%s", next)
}

// halted is ErrNotRunning with the result of Halted.
type halted struct{ error }

func (e halted) Unwrap() []error { return []error{ErrNotRunning, e.error} }
