package tests

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"accede"

	"github.com/gin-gonic/gin"
)

func is[T any](value any) bool {
	_, ok := value.(T)
	return ok
}

func TestOrdinaryRequestKeepsTheInterfacesOfItsWriter(t *testing.T) {
	describe := func(w http.ResponseWriter) string {
		return fmt.Sprint(is[http.Flusher](w), is[http.Hijacker](w), is[http.Pusher](w))
	}
	compare := http.HandlerFunc(func(outer http.ResponseWriter, r *http.Request) {
		accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if got, want := describe(w), describe(outer); got != want {
				t.Errorf("%T: got %s, want %s", outer, got, want)
			}
			if !is[io.ReaderFrom](w) || !is[io.StringWriter](w) || !is[interface{ SetWriteDeadline(time.Time) error }](w) {
				t.Errorf("%T: a method is missing", outer)
			}
		})).ServeHTTP(outer, r)
	})
	for _, isHTTP2 := range []bool{false, true} {
		server := httptest.NewUnstartedServer(compare)
		server.EnableHTTP2 = isHTTP2
		server.StartTLS()
		must(post(t.Context(), server.Client(), server.URL))
		server.Close()
	}
	compare(struct{ http.ResponseWriter }{httptest.NewRecorder()}, httptest.NewRequest("GET", "/", nil))
}

func TestWriterOfGinKeepsItsIdentity(t *testing.T) {
	names := map[gin.ResponseWriter]string{}
	remember := func(c *gin.Context) { names[c.Writer] = "known" }
	for _, routes := range []*gin.Engine{newGin(), gin.New()} {
		routes.GET("/", remember, func(c *gin.Context) { c.String(http.StatusOK, names[c.Writer]) })
		equal(t, serve(accede.Handler(routes), "GET").Body.String(), "known")
	}
}
