package datadir

import (
	"encoding/json"
	"testing"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/ids"
)

func FuzzDecodeManifest(f *testing.F) {
	text, _ := json.Marshal(Manifest{Shards: 2, Nodes: []ids.NodeID{1}, Disks: []DiskEntry{{Number: 1}}})
	f.Add(text)
	f.Fuzz(func(t *testing.T, text []byte) {
		if file := smallfile.WithChecksum(text); decodeManifest(file) != nil && decodeManifest(append(file, ' ')) != nil {
			t.Error("a damaged manifest was accepted")
		}
	})
}
