package dataformat

import (
	"fmt"
	"runtime/debug"
	"strings"
	"unicode"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A Build describes a binary of dfs, or of a program that uses dfs. Processes exchange their Builds
// before they know what else they have in common, so the encodings of a Build never change. The zero
// Build stands for a binary from before the first release, which sends none.
type Build struct {
	Release  string `json:"release"`
	Revision string `json:"revision"` // of the source; "unknown" if the binary does not say
	Formats  Range  `json:"formats"`
}

// revision is set by the linker; see Makefile.
var revision string

// Self returns the Build of this binary.
func Self() Build { return Build{Release: Release, Revision: sourceRevision(), Formats: Supported()} }

func sourceRevision() string {
	if revision != "" {
		return revision
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Path == "dfs" { // not that of a program that uses dfs
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				return s.Value[:min(12, len(s.Value))]
			}
		}
	}
	return "unknown"
}

// Version returns a text such as "0.1.0 (4f1c09ab)".
func (b Build) Version() string { return fmt.Sprintf("%s (%s)", b.Release, b.Revision) }

// String returns a text such as "dfs 0.2.0 (data formats 35 to 36)".
func (b Build) String() string {
	if b == (Build{}) {
		return "a dfs from before the first release"
	}
	return fmt.Sprintf("dfs %s (data %v)", b.Release, b.Formats)
}

// maxVersion bounds Build.Release and Build.Revision together, in bytes.
const maxVersion = 128

// Validate fails with errs.Invalid unless a Build from a peer is safe to store and to print.
func (b Build) Validate() error {
	text := b.Release + b.Revision
	if len(text) > maxVersion || strings.ContainsFunc(text, unicode.IsControl) || b.Formats.Oldest > b.Formats.Newest {
		return errs.New(errs.Invalid, "malformed version")
	}
	return nil
}

// CheckOpens fails with errs.NotSupported unless the binary b supports format f. what is the subject
// of the error, as in "data directory /var/lib/dfs" or "the cluster".
func (b Build) CheckOpens(what string, f Format) error {
	if b.Formats.Contains(f) {
		return nil
	}
	err := errs.New(errs.NotSupported, "%s has data format %d, which %v does not support", what, f, b)
	switch {
	case f > b.Formats.Newest:
		return hint.Add(err, "nothing has changed. Install a release that supports format %d: "+
			"after dfs upgrade finalize, there is no way back to an earlier release", f)
	case f < First:
		return hint.Add(err, "nothing has changed. That format is from before the first release: keep the version "+
			"of dfs that wrote it, make a backup with dfs backup init, and restore the backup into a new cluster")
	}
	return hint.Add(err, "nothing has changed. Too many releases were skipped: install one that supports both "+
		"format %d and a newer format, and run dfs upgrade finalize first", f)
}

// CheckClient fails with errs.NotSupported unless a client with the binary b can use a cluster of
// format f. Unlike a node, a client may be older than the format, by ClientLag. who names the client.
func (b Build) CheckClient(who string, f Format) error {
	switch {
	case b.Formats.Newest < f.OldestClient():
		return hint.Add(errs.New(errs.NotSupported, "%s runs %v, which is too old for a cluster of data format %d", who, b, f),
			"install the release that the nodes run; dfs upgrade status on a node shows it")
	case b.Formats.Oldest > f:
		return hint.Add(errs.New(errs.NotSupported, "%s runs %v, which is too new for a cluster of data format %d", who, b, f),
			"install the release that the nodes run, or upgrade the nodes and run dfs upgrade finalize")
	}
	return nil
}
