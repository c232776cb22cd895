package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
)

// Promised returns the format in the identity: the oldest format in which the node may still run. Unlike
// Identity.Format, it follows Promise. Promised does not block.
func (d *Dir) Promised() dataformat.Format {
	if d.promised == nil {
		return d.Identity.Format
	}
	return max(d.Identity.Format, dataformat.Format(d.promised.Load()))
}

// formatSetting matches the line of the identity that has the format. Packages read that line too, before they
// unpack a binary, so its syntax never changes.
var formatSetting = regexp.MustCompile(`(?m)^format = [0-9]+$`)

// Promise durably raises the format in the identity, so that no binary without format f opens the directory
// again. It changes only that line, because a later release may have added others. d must be open.
func (d *Dir) Promise(f dataformat.Format) error {
	if f <= d.Promised() {
		return nil
	}
	path := filepath.Join(d.Path, identityName)
	file, err := os.ReadFile(path)
	if err != nil {
		return errs.Wrap(errs.IO, err, "read the identity of the data directory")
	}
	text, intact := smallfile.CheckedText(file)
	if !intact || !formatSetting.Match(text) {
		return damagedIdentity(d.Path, "is damaged")
	}
	text = formatSetting.ReplaceAll(text, fmt.Appendf(nil, "format = %d", f))
	if err := d.kept.replace(path, smallfile.WithChecksum(text)); err != nil {
		return err
	}
	d.promised.Store(uint32(f))
	return nil
}
