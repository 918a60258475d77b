import assert from 'node:assert/strict';
import { DataTypes, Sequelize, UniqueConstraintError } from 'sequelize';

export const tests = {
  async 'Sequelize creates a schema from models and runs transactions'(uri) {
    const sequelize = new Sequelize(uri, { logging: false });
    const Team = sequelize.define('Team', { name: { type: DataTypes.STRING, unique: true }, info: DataTypes.JSONB });
    const Player = sequelize.define('Player', { role: DataTypes.ENUM('goal', 'field') });
    Team.hasMany(Player);
    await sequelize.sync();
    await sequelize.sync({ alter: true });
    const reds = { name: 'Reds', info: { since: 1900 }, Players: [{ role: 'goal' }, { role: 'field' }] };
    await Team.create(reds, { include: Player });
    await assert.rejects(Team.create({ name: 'Reds' }), UniqueConstraintError);
    await assert.rejects(
      sequelize.transaction(async (transaction) => {
        await Player.destroy({ where: {}, transaction });
        throw new Error('changed my mind');
      }),
      /changed my mind/,
    );
    const team = await Team.findOne({ where: { 'info.since': 1900 }, include: Player });
    assert.equal(team.Players.length, 2);
    const found = await Promise.all(team.Players.map(({ id }) => Player.findByPk(id)));
    assert.deepEqual(found.map(({ role }) => role).sort(), ['field', 'goal']);
    await sequelize.close();
  },
};
