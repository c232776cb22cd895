package member

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// mountSecret returns a directory with a file for each key, as the kubelet makes it.
func mountSecret(t *testing.T, data map[string]string) string {
	dir := t.TempDir()
	for key, value := range data {
		must(t, os.WriteFile(filepath.Join(dir, key), []byte(value), 0o600))
	}
	return dir
}

func TestCheckFormats(t *testing.T) {
	const members = "dfs-0.dfs:7940 dfs-1.dfs:7940"
	current := strconv.Itoa(int(dataformat.Current))
	newer := strconv.Itoa(int(dataformat.Current) + 1)
	older := strconv.Itoa(int(dataformat.Oldest) - 1)
	for name, c := range map[string]struct {
		secret  map[string]string
		refusal string
	}{
		"first installation": {},
		"supported":          {secret: map[string]string{"members": members, "format-dfs-0.dfs_7940": current}},
		"a pod has left": {secret: map[string]string{
			"members": members, "format-dfs-0.dfs_7940": current, "format-dfs-2.dfs_7940": older,
		}},
		"finalized on one node": {map[string]string{
			"members": members, "format-dfs-0.dfs_7940": current, "format-dfs-1.dfs_7940": newer,
		}, "pod dfs-1 has data format " + newer},
		"too old":        {map[string]string{"members": members, "format-dfs-0.dfs_7940": older}, "has data format " + older},
		"not formed yet": {map[string]string{"format-dfs-0.dfs_7940": newer}, "no way back"},
		"unknown":        {map[string]string{"members": members}, "no node has recorded"},
	} {
		err := CheckFormats(mountSecret(t, c.secret))
		if c.refusal == "" && err != nil ||
			c.refusal != "" && (!errors.Is(err, errs.NotSupported) || !strings.Contains(hint.Text(err), c.refusal)) {
			t.Errorf("%s: got %v, want %q", name, err, c.refusal)
		}
	}
}

func TestPodsPublishTheirFormat(t *testing.T) {
	t.Parallel()
	s := newSet(t, 3)
	s.start(0, 1, 2)
	data := map[string]string{}
	for _, key := range []string{membersKey, formatKey(s.pods[0].Address), formatKey(s.pods[2].Address)} {
		s.await("the Secret has "+key, func() bool { return s.api.get(key) != "" })
		data[key] = s.api.get(key)
	}
	must(t, CheckFormats(mountSecret(t, data)))
}
