package interpose

import (
	"bytes"
	"cmp"
	"crypto/sha1"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Files in the private directory.
const (
	redisConf = "redis.conf"
	redisDump = "dump.rdb"
)

// redis is the profile of Redis 7 and later, and of Valkey.
//
// Its saved state has four parts: the user's configuration; the server's, with the changes of
// CONFIG SET and ACL SETUSER; an RDB file; and the list of cached scripts.
type redis struct {
	name   string
	config redisConfig
}

func newRedis(name string, args []string, id Identity) (*redis, error) {
	config, err := parseRedisArgs(args)
	if err != nil {
		return nil, err
	}
	hasFile := len(args) > 0 && !strings.HasPrefix(args[0], "-")
	if hasFile || slices.Contains(args, "--include") || slices.Contains(args, "--aclfile") {
		id["configuration"] = fmt.Sprintf("sha256:%.8x", sha256.Sum256(config.render("")))
	}
	return &redis{name, config}, config.check()
}

func (r *redis) command(cfg *Config, state *stateReader) ([]string, adapter, error) {
	k := &redisAdapter{
		dir:      cfg.Dir,
		config:   r.config,
		password: fmt.Sprintf("%x", sha256.Sum256(append([]byte(redisUser), cfg.Seed[:]...))),
		scripts:  newScriptFinder(),
	}
	config := r.config
	if state != nil {
		var given, saved bytes.Buffer
		err := cmp.Or(state.field(&given), state.field(&saved), state.file(filepath.Join(cfg.Dir, redisDump)))
		if err != nil {
			return nil, nil, err
		}
		config = splitRedisConfig(saved.String()).rebase(splitRedisConfig(given.String()), r.config)
	}
	// Redis keeps both paths in memory that counts towards maxmemory, so they must not vary.
	argv := []string{"/" + r.name, privateDir + "/" + redisConf}
	return argv, k, os.WriteFile(filepath.Join(cfg.Dir, redisConf), config.render(k.password), 0o600)
}

type redisAdapter struct {
	dir      string
	config   redisConfig // the user's
	password string
	scripts  *scriptFinder
}

func (k *redisAdapter) observe(b *Batch) { k.scripts.observe(b) }

// callRedis sends a command and returns the first line of the reply, unless that is an error.
func callRedis(c *conversation, args ...string) (string, error) {
	c.sendf("*%d\r\n", len(args))
	for _, arg := range args {
		c.sendf("$%d\r\n%s\r\n", len(arg), arg)
	}
	line, err := c.line()
	if err == nil && strings.HasPrefix(line, "-") {
		return "", errReply(line)
	}
	return line, err
}

// login authenticates the connection. A client may have deleted the account (ACL DELUSER), and the
// default user may still do; so only the next command tells whether there is a problem.
func (k *redisAdapter) login(c *conversation) error {
	c.sendf("AUTH %s %s\r\n", redisUser, k.password)
	_, err := c.line()
	return err
}

func (k *redisAdapter) digest(c *conversation, w io.Writer) error {
	if err := k.login(c); err != nil {
		return err
	}
	line, err := callRedis(c, "DEBUG", "DIGEST")
	io.WriteString(w, line)
	return err
}

func (k *redisAdapter) save(c *conversation, w *stateWriter) error {
	if err := k.login(c); err != nil {
		return err
	}
	scripts, err := k.cachedScripts(c)
	if err != nil {
		return err
	}
	if err := k.writeFiles(c, "CONFIG REWRITE", "-ERR Rewriting config file"); err != nil {
		return err
	}
	if err := k.writeFiles(c, "SAVE", "-ERR\n"); err != nil {
		return err
	}
	w.field([]byte(strings.Join(k.config, "\n")))
	for _, name := range []string{redisConf, redisDump} {
		if err := w.file(filepath.Join(k.dir, name)); err != nil {
			return err
		}
	}
	for _, script := range scripts {
		w.field([]byte("\n" + script)) // a script may be empty
	}
	w.field(nil)
	return nil
}

// writeFiles sends a command that writes to the private directory. A reply that begins with
// diskError is a failure of this copy alone, and so not ErrBusy.
func (k *redisAdapter) writeFiles(c *conversation, command, diskError string) error {
	c.sendf("%s\r\n", command)
	line, err := c.line()
	switch {
	case err != nil || line == "+OK":
		return err
	case strings.HasPrefix(strings.TrimSpace(line)+"\n", diskError):
		return fmt.Errorf("the server cannot write to %s: %s failed: %s", k.dir, command, line)
	default:
		return errReply(line)
	}
}

// cachedScripts returns those of the scripts that clients have sent that are in the server's cache.
func (k *redisAdapter) cachedScripts(c *conversation) ([]string, error) {
	var cached []string
	for _, script := range slices.Sorted(maps.Keys(k.scripts.found)) {
		if _, err := callRedis(c, "SCRIPT", "EXISTS", fmt.Sprintf("%x", sha1.Sum([]byte(script)))); err != nil {
			return nil, err
		}
		if line, err := c.line(); err != nil {
			return nil, err
		} else if line == ":1" {
			cached = append(cached, script)
		}
	}
	return cached, nil
}

func (k *redisAdapter) load(s *Server, state *stateReader) error {
	if state == nil {
		return nil
	}
	return s.converse(s.cfg.Time, func(c *conversation) error {
		if err := k.login(c); err != nil {
			return err
		}
		for field := new(bytes.Buffer); ; {
			if err := state.field(field); err != nil || field.Len() == 0 {
				return err
			}
			script := field.String()[1:]
			k.scripts.found[script] = struct{}{}
			if _, err := callRedis(c, "SCRIPT", "LOAD", script); err != nil {
				return err
			}
			if _, err := c.line(); err != nil {
				return err
			}
		}
	})
}
