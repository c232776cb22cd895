package ui

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"net/url"
	"strings"

	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
)

const (
	contextLines = 8    // unchanged lines around a change
	maxRows      = 5000 // of a comparison
	maxLineBytes = 2000 // that a row shows of a line
)

// A comparison shows two texts side by side.
type comparison struct {
	Rows []row  `json:"rows,omitempty"`
	Note string `json:"note,omitempty"` // why there are no rows, or no more
}

// A row is a pair of lines, of which a change may lack one, or stands for a run of unchanged lines.
type row struct {
	Old     *line `json:"old,omitempty"`
	New     *line `json:"new,omitempty"`
	Changed bool  `json:"changed,omitempty"`
	Skipped int   `json:"skipped,omitempty"`
}

type line struct {
	Number int    `json:"number"`
	Text   string `json:"text"`
}

// compare compares the file old at the time old_at with the file new at new_at. A side without a
// path is empty.
func (s *Server) compare(ctx context.Context, q url.Values) (any, error) {
	var texts [2]string
	for i, side := range []string{"old", "new"} {
		if q.Get(side) == "" {
			continue
		}
		p, err := s.locate(ctx, q.Get(side), q.Get(side+"_at"))
		if err == nil {
			texts[i], err = s.readText(p)
		}
		if kind := errs.KindOf(err); kind == errs.TooLarge || kind == errs.NotSupported {
			return comparison{Note: err.Error()}, nil
		} else if err != nil {
			return nil, err
		}
	}
	return sideBySide(texts[0], texts[1]), nil
}

// readText returns the contents of a text file, or the target of a symbolic link. It fails with
// errs.TooLarge or errs.NotSupported for other files.
func (s *Server) readText(p place) (string, error) {
	if info, err := s.stat(p); err == nil && info.Mode().Type() == fs.ModeSymlink {
		return s.readlink(p)
	}
	f, info, err := s.openRegular(p)
	if err != nil {
		return "", err
	}
	defer f.Close()
	if info.Size() > history.MaxText {
		return "", errs.New(errs.TooLarge, "The file is too large to compare: over %d MiB.", history.MaxText>>20)
	}
	data, err := io.ReadAll(io.LimitReader(f, history.MaxText))
	if bytes.IndexByte(data, 0) >= 0 {
		return "", errs.New(errs.NotSupported, "The file is binary.")
	}
	return string(data), describe(err, p.path)
}

// sideBySide puts each run of removed lines beside the added lines that follow it.
func sideBySide(before, after string) (c comparison) {
	hunks := history.Hunks(before, after, contextLines)
	if before == after { // a rename or a change of attributes: show the text
		hunks = []history.Hunk{{OldLine: 1}}
		for text := range strings.Lines(after) {
			hunks[0].Lines = append(hunks[0].Lines, history.Line{Op: ' ', Text: text})
		}
		c.Note = "The contents are the same."
		if after == "" {
			c.Note = "The file is empty."
		}
	}
	// the numbers of the next lines
	old := 1
	new := 1
	for _, h := range hunks {
		if skipped := h.OldLine - old; skipped > 0 {
			c.Rows = append(c.Rows, row{Skipped: skipped})
			old += skipped
			new += skipped
		}
		unpaired := len(c.Rows) // the first row that lacks a new line
		for _, l := range h.Lines {
			switch {
			case l.Op == '+' && unpaired < len(c.Rows):
				c.Rows[unpaired].New = take(&new, l)
				unpaired++
			case len(c.Rows) >= maxRows:
				c.Note = "The rest is too long to show. Download the versions, or run dfs log -p."
				return c
			case l.Op == '-':
				c.Rows = append(c.Rows, row{Old: take(&old, l), Changed: true})
			case l.Op == '+':
				c.Rows = append(c.Rows, row{New: take(&new, l), Changed: true})
				unpaired++
			default:
				c.Rows = append(c.Rows, row{Old: take(&old, l), New: take(&new, l)})
				unpaired = len(c.Rows)
			}
		}
	}
	return c
}

// take returns l as the line with the given number, and advances that.
func take(number *int, l history.Line) *line {
	text, complete := strings.CutSuffix(l.Text, "\n")
	if len(text) > maxLineBytes {
		text = text[:maxLineBytes] + "…"
	} else if !complete && l.Op != ' ' {
		text += " ∎" // or a missing newline would be an invisible change
	}
	*number++
	return &line{*number - 1, text}
}
