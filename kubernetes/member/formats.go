package member

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
)

// formatKey returns the key of the published Secret that has the format of a pod's data directory, in decimal. Images of
// all releases read these keys, so their form never changes.
func formatKey(address string) string { return formatPrefix + strings.ReplaceAll(address, ":", "_") }

// publishFormat keeps the format of the pod's data directory in the Secret until ctx ends. Each pod does that for itself,
// and needs no quorum for it, because a dfs upgrade finalize that was interrupted has changed only some directories.
func (p Pod) publishFormat(ctx context.Context) {
	published := ""
	var publishedAt time.Time
	failing := false
	for pause := period; ctx.Err() == nil; tasks.Sleep(ctx, pause) {
		id, err := datadir.ReadIdentity(p.Data)
		format := strconv.Itoa(int(id.Format))
		if err == nil && (format != published || time.Since(publishedAt) > time.Minute) { // the Secret may be new
			publishedAt = time.Now()
			err = p.API.Patch(ctx, p.secretName(), secret{Data: map[string][]byte{formatKey(p.Address): []byte(format)}})
		}
		if err == nil {
			published = format
			pause = period
		} else if !failing && ctx.Err() == nil {
			p.Logger(slog.LevelInfo).Warn("failed to record the data format in the Secret; retrying", "reason", err)
			pause = recheckPeriods * period
		}
		failing = err != nil
	}
}

// CheckFormats fails with errs.NotSupported unless this program can open the data of all nodes. The published Secret is
// mounted at dir, which is empty before the first installation. No node has to run.
func CheckFormats(dir string) error {
	text, err := os.ReadFile(filepath.Join(dir, membersKey))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return errs.Wrap(errs.IO, err, "read the Secret")
	}
	members := strings.Fields(string(text))
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errs.Wrap(errs.IO, err, "read the Secret")
	}
	checked := 0
	for _, entry := range entries {
		key := entry.Name()
		isMember := slices.ContainsFunc(members, func(address string) bool { return formatKey(address) == key })
		hasLeft := len(members) > 0 && !isMember
		if !strings.HasPrefix(key, formatPrefix) || hasLeft {
			continue
		}
		if err := checkFormat(dir, key); err != nil {
			return err
		}
		checked++
	}
	if checked == 0 && len(members) > 0 {
		return hint.Add(errs.New(errs.NotSupported, "no node has recorded its data format"),
			"nothing has changed; see the logs of the nodes, or compare dfs version of both images and add --no-hooks")
	}
	return nil
}

func checkFormat(dir, key string) error {
	text, err := os.ReadFile(filepath.Join(dir, key))
	if err != nil {
		return errs.Wrap(errs.IO, err, "read the Secret")
	}
	number, err := strconv.ParseUint(string(text), 10, 32)
	if err != nil {
		return errs.Wrap(errs.Corrupt, err, "read the key %s of the Secret", key)
	}
	pod, _, _ := strings.Cut(strings.TrimPrefix(key, formatPrefix), ".")
	return dataformat.Self().CheckOpens("the node of pod "+pod, dataformat.Format(number))
}
