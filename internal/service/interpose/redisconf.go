package interpose

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/leaf/hint"
)

// redisForced are the directives that replace the user's. dfs provides the network and durability.
var redisForced = []string{
	"daemonize no", "supervised no", `pidfile ""`, `logfile ""`, "syslog-enabled no",
	"port 6379", "bind 127.0.0.1", "protected-mode no",
	"dir .", "dbfilename " + redisDump, `save ""`, "appendonly no",
	"io-threads 1",              // they spin while they wait for each other
	"repl-diskless-sync no",     // the output of its child process would have to fit into memory
	"crash-memcheck-enabled no", // the check waits for other threads, so that a crash would hang
	"set-proc-title no", "oom-score-adj no",
}

// redisDropped are the directives that have no meaning here.
var redisDropped = []string{"unixsocket", "unixsocketperm"}

// redisRejected maps the directives that cannot work to the reason. They are harmless if their
// value is no or 0.
var redisRejected = map[string]string{
	"replicaof":       "a copy cannot connect to other servers",
	"slaveof":         "a copy cannot connect to other servers",
	"cluster-enabled": "a copy cannot connect to other servers",
	"sentinel":        "a copy cannot connect to other servers",
	"tls-port":        "clients reach the plain port only",
	"loadmodule":      "dfs cannot check that a module is deterministic and equal at all copies",
}

// redisDisabled are the commands that would stop all copies, or make them read-only.
var redisDisabled = []string{"shutdown", "replicaof", "slaveof", "failover"}

// redisNeeded are the commands that the adapter sends.
var redisNeeded = []string{"auth", "config", "debug", "save", "script"}

// A redisConfig is the lines of a configuration file.
type redisConfig []string

func splitRedisConfig(text string) redisConfig { return strings.Split(text, "\n") }

// parseRedisArgs returns the configuration that a command line amounts to.
func parseRedisArgs(args []string) (redisConfig, error) {
	var lines redisConfig
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		lines = append(lines, "include "+quoteRedis(args[0]))
		args = args[1:]
	}
	for i, arg := range args {
		name, isOption := strings.CutPrefix(arg, "--")
		switch {
		case isOption:
			lines = append(lines, name)
		case i == 0:
			return nil, hint.Add(fmt.Errorf("unexpected argument %q", arg),
				"give a configuration file first, then options such as --maxmemory 1gb")
		default:
			lines[len(lines)-1] += " " + quoteRedis(arg)
		}
	}
	return lines.expand(0)
}

// quoteRedis quotes a word of a configuration file, if necessary.
func quoteRedis(word string) string {
	var quoted strings.Builder
	plain := word != ""
	for _, c := range []byte(word) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			fmt.Fprintf(&quoted, `\x%02x`, c)
		} else {
			quoted.WriteByte(c)
		}
		plain = plain && c > ' ' && c <= '~' && !strings.ContainsRune(`"'\`, rune(c))
	}
	if plain {
		return word
	}
	return `"` + quoted.String() + `"`
}

// directive returns the name of the directive in a line, in lower case, and its first word and all
// of its value, without outer quotes.
func directive(line string) (name, first, value string) {
	words := append(strings.Fields(line), "", "")
	value = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(line), words[0]))
	const quotes = `"'`
	return strings.ToLower(strings.Trim(words[0], quotes)), strings.Trim(words[1], quotes), strings.Trim(value, quotes)
}

// expand removes comments and replaces the directives that name files with the contents of these.
func (c redisConfig) expand(depth int) (redisConfig, error) {
	var all redisConfig
	for _, line := range c {
		name, _, path := directive(line)
		if name != "include" && name != "aclfile" {
			if name != "" && name[0] != '#' {
				all = append(all, strings.TrimSpace(line))
			}
			continue
		}
		if depth > 16 {
			return nil, fmt.Errorf("%s includes itself", path)
		}
		files := []string{path}
		if path == "" || strings.ContainsAny(path, "*?[") {
			files, _ = filepath.Glob(path)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				return nil, fmt.Errorf("read the server's configuration: %w", err)
			}
			lines, err := splitRedisConfig(string(text)).expand(depth + 1)
			if err != nil {
				return nil, err
			}
			all = append(all, lines...)
		}
	}
	return all, nil
}

func (c redisConfig) check() error {
	for _, line := range c {
		name, first, _ := directive(line)
		if why, ok := redisRejected[name]; ok && first != "no" && first != "0" {
			return hint.Add(fmt.Errorf("the option %s cannot be replicated: %s", name, why), "remove it")
		}
		if name == "rename-command" && slices.Contains(redisNeeded, strings.ToLower(first)) {
			return hint.Add(fmt.Errorf("the command %s cannot be renamed: dfs uses it", first),
				"deny it to clients with an ACL rule, such as: user default on nopass ~* &* +@all -%s", first)
		}
	}
	return nil
}

// existingData returns the file or directory from which a bare server would load data, or "".
func (c redisConfig) existingData() string {
	value := map[string]string{
		"dir": ".", "dbfilename": redisDump, "appenddirname": "appendonlydir", "appendfilename": "appendonly.aof",
	}
	for _, line := range c {
		name, _, all := directive(line)
		value[name] = all
	}
	names := []string{"dbfilename"}
	if strings.EqualFold(value["appendonly"], "yes") {
		names = []string{"appenddirname", "appendfilename", "dbfilename"}
	}
	for _, name := range names {
		path, _ := filepath.Abs(filepath.Join(value["dir"], value[name]))
		if _, err := os.Stat(path); err == nil || errors.Is(err, os.ErrPermission) {
			return path
		}
	}
	return ""
}

// rebase applies the user's changes, from before to after, to a saved configuration. The settings
// that the user has not changed keep the values that clients gave them.
func (c redisConfig) rebase(before, after redisConfig) redisConfig {
	changed := func(line string) bool {
		other := func(l string) bool { return setting(l) != setting(line) }
		return !slices.Equal(before.without(other), after.without(other))
	}
	return append(c.without(changed), after.without(func(line string) bool { return !changed(line) })...)
}

func (c redisConfig) without(drop func(line string) bool) redisConfig {
	return slices.DeleteFunc(slices.Clone(c), drop)
}

// setting names what a line sets.
func setting(line string) string {
	switch name, first, _ := directive(line); name {
	case "requirepass":
		return "user default"
	case "user":
		return "user " + first
	default:
		return name
	}
}

// withoutOurs removes what render has added to the configuration that the user has given, so that a
// bare server can use the result with its own defaults.
func (c redisConfig) withoutOurs(given redisConfig) redisConfig {
	return c.without(func(line string) bool {
		name, first, _ := directive(line)
		added := name == "enable-debug-command" || name == "rename-command"
		return isForced(name) || name == "user" && first == internalUser ||
			added && !slices.ContainsFunc(given, func(l string) bool {
				n, f, _ := directive(l)
				return n == name && f == first
			})
	})
}

func isForced(name string) bool {
	return slices.ContainsFunc(redisForced, func(f string) bool { return strings.HasPrefix(f, name+" ") })
}

// render returns the file that the server reads. c is the user's configuration, or one that CONFIG
// REWRITE has made of an earlier result.
func (c redisConfig) render(password string) []byte {
	var lines []string
	disable := slices.Clone(redisDisabled)
	debug := ""
	for _, line := range c {
		name, first, _ := directive(line)
		first = strings.ToLower(first)
		switch {
		case name == "" || name[0] == '#' || isForced(name) || slices.Contains(redisDropped, name):
		case name == "user" && first == internalUser:
		case name == "enable-debug-command":
			debug = strings.Replace(first, "no", "", 1)
		case name == "rename-command":
			disable = slices.DeleteFunc(disable, func(command string) bool { return command == first })
			fallthrough
		default:
			lines = append(lines, line)
		}
	}
	for _, command := range disable {
		lines = append(lines, "rename-command "+command+` ""`)
	}
	lines = append(lines, redisForced...)
	lines = append(lines,
		"enable-debug-command "+cmp.Or(debug, "local"), // only internal connections are local
		fmt.Sprintf("user %s on #%x ~* &* +@all\n", internalUser, sha256.Sum256([]byte(password))))
	return []byte(strings.Join(lines, "\n"))
}
