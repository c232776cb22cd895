package smallfile

import (
	"maps"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
)

// The file keeps the set, also after the set has shrunk and left old bytes behind.
func TestLandmarkFile(t *testing.T) {
	dir, want := t.TempDir(), map[ids.Group]landmark.Landmark{}
	for _, change := range []func(*LandmarkFile){
		func(f *LandmarkFile) {
			f.Note(1, landmark.Landmark{Version: 1, Time: 1 << 62})
			f.Note(2, landmark.Landmark{Version: 2, Time: 3})
		},
		func(f *LandmarkFile) { f.Forget(1) },
		(*LandmarkFile).Clear,
		func(*LandmarkFile) {},
	} {
		f, err := OpenLandmarks(dir, SeenName)
		if err != nil {
			t.Fatal(err)
		}
		if !maps.Equal(f.All(), want) {
			t.Errorf("loaded %v, want %v", f.All(), want)
		}
		change(f)
		want = f.All()
		f.Close()
	}
}

func FuzzDecodeLandmarks(f *testing.F) {
	f.Add(encodeLandmarks(map[ids.Group]landmark.Landmark{1: {Version: 2, Time: 3}}))
	f.Fuzz(func(t *testing.T, file []byte) {
		all := decodeLandmarks(file)
		if again := decodeLandmarks(encodeLandmarks(all)); !maps.Equal(again, all) {
			t.Errorf("%v became %v", all, again)
		}
	})
}

// Only a steady, heavy load delays the saving of landmarks.
func TestLandmarkPause(t *testing.T) {
	for perSecond, want := range map[float64]time.Duration{0: minLandmarkPause, 200: minLandmarkPause, 500: maxLandmarkPause} {
		for _, pause := range []time.Duration{minLandmarkPause, maxLandmarkPause} {
			for range 4 {
				pause = nextLandmarkPause(pause, ids.Version(perSecond*pause.Seconds()))
			}
			if pause != want {
				t.Errorf("at %v operations a second, the pause is %v, want %v", perSecond, pause, want)
			}
		}
	}
}
