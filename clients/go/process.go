package accede

import (
	"cmp"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"accede/internal/process"
)

var (
	loaded      = time.Now()
	hostname, _ = os.Hostname()
	programName = nameProgram()
)

// nameProgram includes the working directory, because many programs are called main or server.
func nameProgram() string {
	directory, _ := os.Getwd()
	_, folder := filepath.Split(directory)
	program := ""
	if len(os.Args) > 0 {
		program = filepath.Base(os.Args[0])
	}
	return strings.TrimPrefix(folder+"/"+program, "/")
}

// describeProcess returns what `accede status` shows about this process.
func describeProcess() string {
	safety := "1"
	if optOuts := process.OptOuts(); len(optOuts) > 0 {
		safety = "0&opted_out=" + url.QueryEscape(strings.Join(optOuts, ","))
	}
	name := fmt.Sprintf("%.100s", cmp.Or(os.Getenv("OTEL_SERVICE_NAME"), programName))
	return fmt.Sprintf("library=go&version=%s&safety=%s&name=%s&host=%s&pid=%d&uptime_ms=%d",
		Version, safety, url.QueryEscape(name), url.QueryEscape(hostname), os.Getpid(), time.Since(loaded).Milliseconds())
}
