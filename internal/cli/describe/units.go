package describe

import (
	"fmt"
	"strings"
	"time"

	"dfs/internal/leaf/hlc"
)

// Bytes formats a size with a binary unit, such as "1.5 MiB".
func Bytes(n int64) string {
	const unit = 1024
	if n < unit {
		return fmt.Sprintf("%d B", n)
	}
	value := float64(n) / unit
	names := "KMGTPE"
	for value >= unit && len(names) > 1 {
		value = value / unit
		names = names[1:]
	}
	return fmt.Sprintf("%.1f %ciB", value, names[0])
}

// Count formats a number with a noun whose plural ends in s.
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// Timestamp formats a timestamp in a form that @t= accepts.
func Timestamp(t hlc.Timestamp) string {
	if t <= 0 {
		return "-"
	}
	return t.Time().Format("2006-01-02T15:04:05.000Z07:00")
}

// Seconds formats a duration in whole seconds, and a negative one as zero.
func Seconds(d time.Duration) string { return hlc.FormatSpan(max(0, d).Round(time.Second)) }

// Age formats a span of a retention policy as dfs retention set accepts it.
func Age(span time.Duration) string {
	text := hlc.FormatSpan(span)
	if strings.HasSuffix(text, "m") {
		text += "in"
	}
	return text
}
