package accedetest

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	startTimeout = time.Minute
	stopTimeout  = 30 * time.Second
)

// addresses is the line that the process prints once it is ready.
type addresses struct {
	Coordinator, Control, Secret string
	Databases                    []struct{ URL string }
}

// startProcess runs `accede dev`, which ends when its input closes, so also if the tests are killed.
func startProcess(url, mode string) (stop func() error, ready addresses, err error) {
	binary, err := exec.LookPath(cmp.Or(os.Getenv("ACCEDE_BIN"), "accede"))
	if err != nil {
		return nil, ready, fmt.Errorf("cannot find the accede binary: %w; unpack it from the archive that `./dev package --quick` "+
			"builds, and put it on PATH or set ACCEDE_BIN", err)
	}
	command := exec.Command(binary, "dev", "--database", url, "--listen", "127.0.0.1:0",
		"--proxy-listen", "127.0.0.1:0", "--json", "--until-stdin-closes")
	if mode != "" {
		command.Args = append(command.Args, "--mode", mode)
	}
	command.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "ACCEDE_") })
	var stderr bytes.Buffer
	command.Stderr = &stderr
	stdin, inErr := command.StdinPipe()
	stdout, outErr := command.StdoutPipe()
	if err = cmp.Or(inErr, outErr); err == nil {
		err = command.Start()
	}
	if err != nil {
		return nil, ready, fmt.Errorf("cannot start %s: %w", binary, err)
	}
	killAfter := func(limit time.Duration) *time.Timer { return time.AfterFunc(limit, func() { command.Process.Kill() }) }
	stop = sync.OnceValue(func() error {
		defer killAfter(stopTimeout).Stop()
		stdin.Close()
		if err := command.Wait(); err != nil {
			return fmt.Errorf("`%s dev` failed: %w\n%s", binary, err, stderr.Bytes())
		}
		return nil
	})

	watchdog := killAfter(startTimeout)
	line, _ := bufio.NewReader(stdout).ReadBytes('\n')
	watchdog.Stop()
	go io.Copy(io.Discard, stdout)
	if json.Unmarshal(line, &ready) != nil || len(ready.Databases) == 0 {
		return nil, ready, cmp.Or(stop(), fmt.Errorf("`%s dev` printed no addresses; upgrade it", binary))
	}
	return stop, ready, nil
}
