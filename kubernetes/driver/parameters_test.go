package driver

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"dfs/internal/leaf/errs"
	"dfs/kubernetes/kubeapi"
	"dfs/kubernetes/volumes"
)

// A clone must never get the present because the time of its claim went unnoticed.
func TestTimeOfClaim(t *testing.T) {
	annotations := map[string]map[string]string{
		"plain": {"other": "x"}, "absolute": {atAnnotation: "2026-01-31T09:00:00+01:00"}, "named": {atAnnotation: "nightly"},
		"relative": {atAnnotation: "-90s"}, "ago": {atAnnotation: "2 hours ago"},
		"misspelt": {Name + "/time": "-1h"}, "empty": {atAnnotation: ""}, "recreated": {"uid": "5678"},
		"partial": {skipPurgedAnnotation: "true"},
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		found, ok := annotations[strings.TrimPrefix(r.URL.Path, "/api/v1/namespaces/ns/persistentvolumeclaims/")]
		if !ok {
			w.WriteHeader(http.StatusNotFound)
		}
		_ = json.NewEncoder(w).Encode(map[string]any{
			"reason": path.Base(r.URL.Path),
			"metadata": map[string]any{
				"uid": cmp.Or(found["uid"], "1234"), "annotations": found,
				"creationTimestamp": time.Date(2026, 1, 31, 10, 0, 0, 0, time.UTC),
			},
		})
	}))
	defer server.Close()
	api := &kubeapi.Client{Server: server.URL, TokenFile: os.DevNull, HTTP: server.Client()}
	for claim, want := range map[string]any{
		"plain": "", "partial": "", "absolute": "2026-01-31T09:00:00+01:00", "named": "nightly",
		"relative": "2026-01-31T09:58:30Z", "ago": "2026-01-31T08:00:00Z",
		"misspelt": errs.Invalid, "empty": errs.Invalid, "": errs.NotSupported,
		"recreated": errs.NotFound,
		"NotFound":  errs.NotFound, "Other": errs.Unavailable, // reasons of the server
	} {
		var src volumes.Source
		err := applyAnnotations(t.Context(), api, &csi.CreateVolumeRequest{
			Name: "pvc-1234", Parameters: map[string]string{claimSpaceKey: "ns", claimNameKey: claim},
		}, &src)
		if src.SkipPurged != (claim == "partial") {
			t.Errorf("claim %q: got %+v", claim, src)
		}
		var got any = src.At
		if err != nil {
			got = errs.KindOf(err)
		}
		if got != want {
			t.Errorf("claim %q: got %q, %v; want %q", claim, got, err, want)
		}
	}
}

// Volumes share a process, so they cannot each have a port for metrics.
func TestMetricsOptionIsRefused(t *testing.T) {
	mount := &csi.VolumeCapability_MountVolume{MountFlags: []string{"metrics=127.0.0.1:9741"}}
	_, err := mountOptions(&csi.VolumeCapability{AccessType: &csi.VolumeCapability_Mount{Mount: mount}}, "", false)
	if errs.KindOf(err) != errs.Invalid {
		t.Errorf("got %v", err)
	}
}

func TestChooseSize(t *testing.T) {
	const refused = 0
	for _, c := range []struct{ least, most, want int64 }{
		{0, 0, defaultSize}, {1, 0, minSize}, {5e9, 0, 5e9}, {5e9, 5e9, 5e9}, {0, 5e6, 5e6}, {0, 5e9, defaultSize},
		{1, 1000, refused}, {6e6, 5e6, refused}, {-1, 0, refused},
	} {
		got, err := chooseSize(&csi.CapacityRange{RequiredBytes: c.least, LimitBytes: c.most}, defaultSize)
		if got != c.want || (err != nil) != (c.want == refused) {
			t.Errorf("%d to %d: got %d, %v; want %d", c.least, c.most, got, err, c.want)
		}
	}
}
