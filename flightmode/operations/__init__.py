"""Operations on a whole cluster: each verb of `flightmode` calls one function here."""
