"""Places orders until it is told to end (SIGTERM), whatever happens to the database."""

import os
import signal
import time

from sqlalchemy import Engine, create_engine, func, select, update
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

ending = False


def end(*_: object) -> None:
    global ending
    ending = True


signal.signal(signal.SIGTERM, end)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "sqlalchemy_orders"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)


class Stock(Base):
    __tablename__ = "sqlalchemy_stock"
    id: Mapped[int] = mapped_column(primary_key=True)
    pieces: Mapped[int]


def place(engine: Engine, order: int) -> None:
    with Session(engine) as session, session.begin():
        session.add(Order(id=order))
        session.execute(update(Stock).values(pieces=Stock.pieces - 1))


def is_placed(engine: Engine, order: int) -> bool:
    with Session(engine) as session:
        return session.scalar(select(func.count()).where(Order.id == order)) == 1


def place_surely(engine: Engine, order: int) -> None:
    while True:
        try:
            return place(engine, order)
        except DBAPIError as error:
            sqlstate = getattr(error.orig, "sqlstate", None)
            if sqlstate == "08007" and is_placed(engine, order):
                return None
            if sqlstate not in ("40001", "08007"):
                raise


engine = create_engine(os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:"))
Base.metadata.create_all(engine)
with Session(engine) as session, session.begin():
    session.add(Stock(id=1, pieces=0))
placed = 0
while not ending:
    place_surely(engine, placed)
    placed += 1
    time.sleep(0.01)
print(placed)
