package diagnostics

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/linux/systemd"
)

// maxLog bounds each log in a bundle, in bytes.
const maxLog = 1 << 20

// A Log keeps the latest records of a node or a client in memory, because the process cannot read its standard
// error. The zero value is empty. A Log is safe for concurrent use.
type Log struct {
	mu           sync.Mutex
	older, newer []byte // whole lines; each has at most maxLog/2 bytes
}

// Tee returns a logger that writes to out, and also to l. Whatever the level of out, l gets the records from
// slog.LevelInfo upwards.
func (l *Log) Tee(out *slog.Logger) *slog.Logger {
	return slog.New(slog.NewMultiHandler(out.Handler(), slog.NewTextHandler(l, nil)))
}

// Write adds one record.
func (l *Log) Write(record []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.newer)+len(record) > maxLog/2 {
		l.older = l.newer
		l.newer = nil
	}
	if len(record) <= maxLog/2 {
		l.newer = append(l.newer, record...)
	}
	return len(record), nil
}

func (l *Log) text() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Concat(l.older, l.newer)
}

// storedLog returns the end of the log that outlasts the process of a data directory, and so has its crashes. That
// is the journal of dfs.service, or the file of a client in the background. It returns nil if there is neither.
func storedLog(ctx context.Context, data string) ([]byte, error) {
	if systemd.Local.Manages(data) {
		text, err := exec.CommandContext(ctx, "journalctl", "--unit=dfs.service", "--lines=10000",
			"--output=short-iso-precise", "--no-pager", "--quiet").Output()
		if err != nil {
			return nil, errs.Wrap(errs.IO, err, "run journalctl")
		}
		return lastLines(text), nil
	}
	// The directory may belong to a user, who must not make root pack another file, or wait at a pipe.
	f, err := os.OpenFile(filepath.Join(data, control.ClientLogName), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if os.IsNotExist(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(io.NewSectionReader(f, max(0, info.Size()-maxLog-1), maxLog+1))
	return lastLines(text), err
}

// lastLines returns the whole lines within the last maxLog bytes of text. A part of a line could begin
// with a part of a secret that is too short for Redact.
func lastLines(text []byte) []byte {
	if len(text) <= maxLog {
		return text
	}
	_, lines, _ := bytes.Cut(text[len(text)-maxLog:], []byte("\n"))
	return lines
}
