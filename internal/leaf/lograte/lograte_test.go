package lograte

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := Limit(Limit(slog.New(slog.NewTextHandler(&out, nil))))
		for i := range 100 {
			log.With("group", i).Warn("repeated")
			log.Info("news")
			log.WarnContext(Audit(t.Context()), "audited")
		}
		log.Error("different")
		time.Sleep(time.Second)
		log.Warn("repeated")
		for text, want := range map[string]int{
			"repeated": burst + 1, "dropped=80": 1, "different": 1, "news": 100, "audited": 100,
		} {
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("%q was logged %d times, want %d", text, got, want)
			}
		}
	})
}
