"""Serves the actions' callbacks as a Django view."""

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from asgiref.sync import async_to_sync
from django.core.exceptions import RequestDataTooBig
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponse
from django.views.decorators.csrf import csrf_exempt

from .._actions.callback import respond
from .._actions.callback_servers import wsgi_request

if TYPE_CHECKING:
    from .._actions.registry import Actions


def view_of(actions: Actions) -> Callable[..., HttpResponse]:
    @csrf_exempt
    def view(request: HttpRequest, *args: object, **kwargs: object) -> HttpResponse:
        callback = wsgi_request(request.META, lambda: _body(request))
        response = respond(actions, callback, async_to_sync(_result_of))
        return HttpResponse(response.body, status=response.status, headers=dict(response.headers))

    # The signature is the authentication. This is what `login_not_required` sets.
    vars(view)["login_required"] = False
    for alias in connections:
        transaction.non_atomic_requests(using=alias)(view)
    return view


def _body(request: HttpRequest) -> bytes | None:
    try:
        return request.body
    except RequestDataTooBig:
        return None


async def _result_of(work: Coroutine[Any, Any, Any]) -> Any:
    return await work
