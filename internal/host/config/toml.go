package config

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"

	"dfs/internal/leaf/errs"
)

// Duration is a time.Duration that TOML writes as "500ms".
type Duration time.Duration

// UnmarshalText parses the syntax of time.ParseDuration.
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := time.ParseDuration(string(text))
	if err != nil {
		return errs.New(errs.Invalid, "%q is not a duration such as 500ms", text)
	}
	*d = Duration(v)
	return nil
}

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

// Size is a number of bytes that TOML writes as "384MiB".
type Size int64

var units = []struct {
	name  string
	bytes int64
}{{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40}, {"B", 1}}

// UnmarshalText parses an integer with an optional binary unit, such as "384MiB" or "10G".
func (s *Size) UnmarshalText(text []byte) error {
	number := string(text)
	factor := int64(1)
	for _, u := range units {
		n, ok := strings.CutSuffix(number, u.name)
		if !ok {
			n, ok = strings.CutSuffix(number, u.name[:1])
		}
		if ok {
			number = strings.TrimSpace(n)
			factor = u.bytes
			break
		}
	}
	n, err := strconv.ParseInt(number, 10, 64)
	if err != nil || n < 0 || n > (1<<62)/factor {
		return errs.New(errs.Invalid,
			"%q is not a size such as 384MiB: a whole number of B, KiB, MiB, GiB or TiB, or K, M, G or T for short",
			text)
	}
	*s = Size(n * factor)
	return nil
}

// MarshalText implements encoding.TextMarshaler.
func (s Size) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// String formats s in the largest unit that divides it.
func (s Size) String() string {
	for i := 3; i >= 0; i-- {
		if u := units[i]; s != 0 && int64(s)%u.bytes == 0 {
			return fmt.Sprintf("%d%s", int64(s)/u.bytes, u.name)
		}
	}
	return fmt.Sprintf("%dB", int64(s))
}

// maxConfig is the size limit of a configuration file, in bytes.
const maxConfig = 1 << 20

// Parse decodes a TOML configuration without applying defaults. It reports unknown keys as
// ValidationErrors, with line numbers.
func Parse(text []byte) (Config, error) {
	if len(text) > maxConfig {
		return Config{}, errs.New(errs.TooLarge, "longer than %d bytes", maxConfig)
	}
	var c Config
	err := toml.NewDecoder(bytes.NewReader(text)).DisallowUnknownFields().Decode(&c)
	var unknown *toml.StrictMissingError
	var broken *toml.DecodeError
	switch {
	case errors.As(err, &unknown):
		var found ValidationErrors
		for _, e := range unknown.Errors {
			line, _ := e.Position()
			found = append(found, fmt.Sprintf("line %d: there is no setting %q", line, strings.Join(e.Key(), ".")))
		}
		return Config{}, found
	case errors.As(err, &broken):
		line, column := broken.Position()
		return Config{}, errs.Wrap(errs.Invalid, broken, "line %d, column %d", line, column)
	case err != nil:
		return Config{}, errs.Wrap(errs.Invalid, err, "not TOML")
	}
	return c, nil
}

// Encode returns the configuration as TOML.
func (c Config) Encode() ([]byte, error) {
	var b bytes.Buffer
	if err := toml.NewEncoder(&b).SetTablesInline(false).Encode(c); err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "encode configuration")
	}
	return b.Bytes(), nil
}
