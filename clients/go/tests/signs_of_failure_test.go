package tests

import (
	"context"
	"io"
	"net/http"
	"testing"

	"accede"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"
)

func TestErrorStatusInsideATransactionRollsItBack(t *testing.T) {
	var result error
	writeAnd := func(ctx context.Context, respond func()) {
		result = accede.Transaction(ctx, "declines", func(ctx context.Context) error {
			respond()
			return leaveHook(ctx)
		})
	}
	ginRoutes := newGin()
	ginHandler := accede.Handler(ginRoutes) // before its routes
	ginRoutes.POST("/", func(c *gin.Context) { writeAnd(c, func() { c.JSON(402, "declined") }) })
	ginRoutes.PUT("/", func(c *gin.Context) { writeAnd(c.Request.Context(), func() { c.Status(402) }) })
	ginRoutes.PATCH("/", func(c *gin.Context) {
		c.Status(402)
		writeAnd(c, func() { io.WriteString(c.Writer, "declined before") })
	})
	echoRoutes := echo.New()
	echoRoutes.Use(echo.WrapMiddleware(accede.Handler))
	echoRoutes.DELETE("/", func(c *echo.Context) error {
		writeAnd(c.Request().Context(), func() { c.JSON(402, "declined") })
		return nil
	})
	for method, handler := range map[string]http.Handler{"POST": ginHandler, "PUT": ginHandler, "DELETE": echoRoutes} {
		equal(t, serve(handler, method).Code, 402)
		rolledBack(t, result, "responded with 402")
	}
	equal(t, serve(ginHandler, "PATCH").Code, 402)
	check(t, result)

	// A transaction in the background records the failure while the handler responds.
	serve(accede.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		turn := make(chan struct{})
		go func() {
			defer close(turn)
			writeAnd(r.Context(), func() { turn <- <-turn })
		}()
		turn <- struct{}{}
		w.WriteHeader(http.StatusUnauthorized)
		for range turn {
		}
	})), "POST")
	check(t, result)
}

func TestGinRecoveryThatAnswersWithASuccessCountsAfterAWrite(t *testing.T) {
	panicsAfter := func(work func(context.Context)) http.Handler {
		routes := newGin()
		routes.Use(gin.CustomRecovery(func(c *gin.Context, cause any) { c.String(http.StatusOK, "%v", cause) }))
		routes.Use(func(c *gin.Context) {
			work(c)
			panic(errSoldOut)
		})
		routes.POST("/", func(*gin.Context) {})
		return accede.Handler(routes)
	}
	replaced(t, panicsAfter(func(ctx context.Context) { leaveHook(ctx) }), "sold out")
	check(t, errorOf(call(t, panicsAfter(func(context.Context) {}))))
	check(t, errorOf(call(t, panicsAfter(func(ctx context.Context) {
		accede.SafeToRepeat(ctx)
		leaveHook(ctx)
	}))))
}

func TestStrictClientRefusesARedirectByOuterMiddleware(t *testing.T) {
	routes := echo.New()
	routes.Use(echo.WrapMiddleware(accede.Handler))
	routes.HTTPErrorHandler = func(c *echo.Context, _ error) { c.Redirect(http.StatusFound, "/login") }
	routes.POST("/", func(*echo.Context) error { return echo.ErrUnauthorized })
	routes.GET("/login", func(c *echo.Context) error { return c.String(http.StatusOK, "log in") })
	rolledBack(t, errorOf(call(t, routes)), "was redirected before it did anything")
}
