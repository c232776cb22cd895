package describe

import (
	"os/user"
	"strconv"
	"strings"
)

// Path quotes a path that would be ambiguous in a line of output.
func Path(path string) string {
	if q := strconv.Quote(path); len(q) != len(path)+2 || strings.Contains(path, " -> ") {
		return q
	}
	return path
}

// Owner returns the name of a user on this machine, or else the number.
func Owner(uid uint32) string {
	number := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(number); err == nil {
		return u.Username
	}
	return number
}
