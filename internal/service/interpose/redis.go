package interpose

import (
	"bytes"
	"cmp"
	"crypto/sha1"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"dfs/internal/leaf/hint"
)

// Files in the private directory, and in dataDir of a saved state.
const (
	redisConf = "redis.conf"
	redisDump = "dump.rdb"
)

// The other parts of a saved state.
const (
	redisGiven   = "given.conf"
	redisScripts = "scripts"
)

// redis is the profile of Redis 7 and later, and of Valkey.
//
// Its saved state has an RDB file; the server's configuration, with the changes of CONFIG SET and
// ACL SETUSER; the user's configuration; and a file for each cached script.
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

func (r *redis) newAdapter() adapter { return &redisAdapter{Scripts: newScriptFinder()} }

func (r *redis) command(cfg *Config) ([]string, adapter, error) {
	k := &redisAdapter{Config: r.config, Password: cfg.password(), Scripts: newScriptFinder()}
	config := r.config
	path := filepath.Join(cfg.Dir, redisConf)
	if cfg.State != "" {
		given, err1 := os.ReadFile(filepath.Join(cfg.State, redisGiven))
		saved, err2 := os.ReadFile(path)
		_, err3 := os.Stat(filepath.Join(cfg.Dir, redisDump)) // without which the server would start empty
		if err := cmp.Or(err1, err2, err3); err != nil {
			return nil, nil, err
		}
		config = splitRedisConfig(string(saved)).rebase(splitRedisConfig(string(given)), r.config)
	}
	// Redis keeps both paths in memory that counts towards maxmemory, so they must not vary.
	argv := []string{"/" + r.name, privateDir + "/" + redisConf}
	return argv, k, cmp.Or(config.check(), os.WriteFile(path, config.render(k.Password), 0o600))
}

func (r *redis) convert(dump, state string) error {
	head := readHead(dump)
	if !bytes.HasPrefix(head, []byte("REDIS")) && !bytes.HasPrefix(head, []byte("VALKEY")) ||
		filepath.Ext(dump) == ".aof" { // which begins like one, and whose commands the server would ignore
		return hint.Add(fmt.Errorf("%s is not an RDB file of Redis", dump),
			"start the old server, and make one with: redis-cli --rdb dump.rdb")
	}
	return cmp.Or(copyFile(dump, filepath.Join(state, dataDir, redisDump)),
		os.WriteFile(filepath.Join(state, dataDir, redisConf), nil, 0o600),
		os.WriteFile(filepath.Join(state, redisGiven), nil, 0o600))
}

type redisAdapter struct {
	Config   redisConfig // the user's
	Password string
	Scripts  *scriptFinder
}

func (k *redisAdapter) observe(b *Batch) { k.Scripts.observe(b) }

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
	c.sendf("AUTH %s %s\r\n", internalUser, k.Password)
	_, err := c.line()
	return err
}

// digest covers all that the server would save. DEBUG DIGEST leaves out expiry times, consumer groups,
// functions and users, and a list of such gaps would be out of date with the next version.
func (k *redisAdapter) digest(s *Server, time int64) PendingDigest {
	return s.digestClone(time, func(c *conversation, w io.Writer) error {
		if err := k.login(c); err != nil {
			return err
		}
		// The output of the compressor depends on memory that it does not initialize.
		_, err := callRedis(c, "CONFIG", "SET", "rdbcompression", "no", "rdb-save-incremental-fsync", "no")
		if err == nil {
			err = writeRedisFiles(c)
		}
		if err != nil {
			return err
		}
		config, err := os.ReadFile(filepath.Join(c.s.cfg.Dir, redisConf))
		w.Write(config)
		return cmp.Or(err, hashRDB(w, filepath.Join(c.s.cfg.Dir, redisDump)))
	})
}

// hashRDB writes an RDB file to w, without the server's use of memory and the final checksum.
func hashRDB(w io.Writer, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	const checksumSize = 8
	start := int64(skipUsedMemory(readHead(path)))
	_, err = io.Copy(w, io.NewSectionReader(f, start, max(0, info.Size()-checksumSize-start)))
	return err
}

// skipUsedMemory returns the offset after the field used-mem at the head of an RDB file. Its value is
// an integer of 1, 2 or 4 bytes after a byte from 0xc0 to 0xc2, or else digits after their number.
func skipUsedMemory(head []byte) int {
	_, rest, _ := bytes.Cut(head, []byte("\xfa\x08used-mem"))
	if len(rest) == 0 {
		return 0
	}
	size := int(rest[0])
	if size >= 0xc0 {
		size = 1 << (size & 3)
	}
	return len(head) - len(rest) + 1 + size
}

func (k *redisAdapter) save(s *Server, time int64, state string) error {
	err := s.converse(time, func(c *conversation) error {
		if err := k.login(c); err != nil {
			return err
		}
		if err := k.saveScripts(c, filepath.Join(state, redisScripts)); err != nil {
			return err
		}
		return writeRedisFiles(c)
	})
	for _, name := range []string{redisConf, redisDump} {
		if err == nil {
			err = os.Rename(filepath.Join(s.cfg.Dir, name), filepath.Join(state, dataDir, name))
		}
	}
	saved, readErr := os.ReadFile(filepath.Join(state, dataDir, redisConf))
	own := strings.Join(splitRedisConfig(string(saved)).withoutOurs(k.Config), "\n")
	return cmp.Or(err, readErr, os.WriteFile(filepath.Join(state, dataDir, redisConf), []byte(own+"\n"), 0o600),
		os.WriteFile(filepath.Join(state, redisGiven), []byte(strings.Join(k.Config, "\n")), 0o600))
}

// writeRedisFiles has the server write its configuration and its data to the private directory.
func writeRedisFiles(c *conversation) error {
	for _, step := range []struct{ command, diskError string }{
		{"CONFIG REWRITE", "-ERR Rewriting config file"}, {"SAVE", "-ERR\n"},
	} {
		c.sendf("%s\r\n", step.command)
		line, err := c.line()
		if strings.Contains(line, "already in progress") {
			// The child has ended, but the server finds that out only in its next timer. Keys may thus
			// expire a tenth of a second early. No new child may begin then.
			c.sendf("CONFIG SET save \"\"\r\n")
			c.line()
			// A child that has written a dump for a client counts as running until the client has read it.
			c.sendf("CLIENT KILL TYPE replica\r\n")
			c.line()
			c.time = max(c.time, min(c.s.nextTimer, c.time+int64(time.Second)))
			c.sendf("%s\r\n", step.command)
			line, err = c.line()
			if strings.Contains(line, "already in progress") { // it has read before its timer
				c.sendf("%s\r\n", step.command)
				line, err = c.line()
			}
		}
		switch {
		case err != nil:
			return err
		case strings.HasPrefix(strings.TrimSpace(line)+"\n", step.diskError): // at this copy alone, so not ErrBusy
			return fmt.Errorf("the server cannot write to %s: %s failed: %s", c.s.cfg.Dir, step.command, line)
		case line != "+OK":
			return errReply(line)
		}
	}
	return nil
}

// saveScripts saves those of the scripts that clients have sent that are in the server's cache.
func (k *redisAdapter) saveScripts(c *conversation, dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	for script := range k.Scripts.Found.Scripts {
		name := fmt.Sprintf("%x", sha1.Sum([]byte(script)))
		if _, err := callRedis(c, "SCRIPT", "EXISTS", name); err != nil {
			return err
		}
		line, err := c.line()
		if line == ":1" {
			err = os.WriteFile(filepath.Join(dir, name+".lua"), []byte(script), 0o600)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (k *redisAdapter) load(s *Server) error {
	if s.cfg.State == "" {
		return nil
	}
	os.Remove(filepath.Join(s.cfg.Dir, redisDump)) // or every checkpoint would include it
	dir := filepath.Join(s.cfg.State, redisScripts)
	scripts, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return s.converse(s.cfg.Time, func(c *conversation) error {
		if err := k.login(c); err != nil {
			return err
		}
		for _, file := range scripts {
			script, err := os.ReadFile(filepath.Join(dir, file.Name()))
			if err == nil {
				k.Scripts.Found.add(script)
				_, err = callRedis(c, "SCRIPT", "LOAD", string(script))
			}
			if err == nil {
				_, err = c.line()
			}
			if err != nil {
				return err
			}
		}
		if s.cfg.KeepAll {
			return checkNoEviction(c)
		}
		return nil
	})
}

// checkNoEviction fails if the server has evicted a key. It does that before it executes a command.
func checkNoEviction(c *conversation) error {
	line, err := callRedis(c, "INFO", "stats")
	for err == nil && !strings.HasPrefix(line, "evicted_keys:") {
		line, err = c.line()
	}
	if err == nil && line != "evicted_keys:0" {
		return hint.Add(errors.New("the keys do not fit into maxmemory, and the server would evict some"),
			"raise maxmemory, or add --force to import those that fit")
	}
	return err
}
