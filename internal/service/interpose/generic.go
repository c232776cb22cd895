package interpose

import (
	"os"
	"path/filepath"
	"strings"
)

// generic is the profile of an unknown server. It is the server's argv.
type generic []string

// newGeneric adds the files that args name to the identity: they are likely to be configuration.
// The server runs in its private directory, so their paths are made absolute.
func newGeneric(path string, args []string, id Identity) (generic, error) {
	argv := generic{path}
	for _, arg := range args {
		file := arg
		if option, value, ok := strings.Cut(arg, "="); ok && strings.HasPrefix(option, "-") {
			file = value
		}
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
			if err := id.addFile("file "+file, file); err != nil {
				return nil, err
			}
			abs, err := filepath.Abs(file)
			if err != nil {
				return nil, err
			}
			arg = strings.TrimSuffix(arg, file) + abs
		}
		argv = append(argv, arg)
	}
	return argv, nil
}

func (g generic) command(*Config) ([]string, adapter, error) { return g, nil, nil }
